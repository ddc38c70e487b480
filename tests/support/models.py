"""botocore's service models, and the Lambda operations that Hearth implements."""

import re

import botocore.session

from support.harness import ROOT

MODELS = {name: botocore.session.get_session().get_service_model(name) for name in ("lambda", "logs", "iam", "sts")}
MODEL = MODELS["lambda"]
# Those with a handler.
IMPLEMENTED = re.findall(
    r"`(\w+)`", (ROOT / "docs/services/api.md").read_text().split("\n## lambda\n")[1].split("Missing")[0]
)
ARN = "arn:aws:lambda:us-east-1:000000000000:function:"
