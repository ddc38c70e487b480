"""Helpers that tests and benchmarks share. Test files import from here, never from each other."""
