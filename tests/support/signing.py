"""ARNs for the tests of code signing."""

PROFILE = "arn:aws:signer:us-east-1:000000000000:/signing-profiles/p/v"
NOWHERE = "arn:aws:lambda:us-east-1:000000000000:code-signing-config:csc-00000000000000000"
