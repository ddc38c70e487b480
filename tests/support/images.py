"""Registry credentials and the entry point of the test images."""

NAME, PASSWORD = "puller", "hush-3f9a"
# As AWS's base images have it.
ENTRY = """#!/bin/sh
if [ $# -ne 1 ]; then echo "entrypoint requires the handler name to be the first argument" >&2; exit 142; fi
export _HANDLER="$1"
if [ -z "$AWS_LAMBDA_RUNTIME_API" ]; then echo "no Runtime API" >&2; exit 1; fi
exec /var/runtime/bootstrap
"""
