"""The runtimes under test, which HEARTH_TEST_RUNTIMES selects."""

import os

NAMES = os.environ.get("HEARTH_TEST_RUNTIMES", "python3.11 provided.al2023").split()
