"""Runs the commands of the README and of docs/start as they are written."""

import pytest

from support.harness import ROOT
from support.pages import new_reader

START = ROOT / "docs/start"

# The reader's own files and resources, which applications.md takes for granted.
TEMPLATE = """
Transform: AWS::Serverless-2016-10-31
Resources:
  Hello:
    Type: AWS::Serverless::Function
    Properties: {CodeUri: hello.zip, Handler: app.handler, Runtime: python3.11}
"""
IMPORT_TEMPLATE = """
Resources:
  Table:
    Type: AWS::DynamoDB::Table
    DeletionPolicy: Retain
    Properties:
      TableName: orders
      BillingMode: PAY_PER_REQUEST
      AttributeDefinitions: [{AttributeName: id, AttributeType: S}]
      KeySchema: [{AttributeName: id, KeyType: HASH}]
"""
EXISTING_RESOURCES = """
aws cloudformation create-stack --stack-name shop --template-body '{"Resources": {"Queue": {"Type": "AWS::SQS::Queue"}}}'
aws dynamodb create-table --table-name orders --billing-mode PAY_PER_REQUEST \\
  --attribute-definitions AttributeName=id,AttributeType=S --key-schema AttributeName=id,KeyType=HASH
aws cloudformation wait stack-create-complete --stack-name shop
"""


@pytest.fixture
def reader(tmp_path):
    with new_reader(tmp_path) as reader:
        yield reader


@pytest.mark.promise("the README's commands work")
def test_the_commands_of_the_readme_work(reader):
    assert '"Hello from hello"' in reader.follow(ROOT / "README.md")


@pytest.mark.long
def test_the_commands_of_the_start_pages_work(reader):
    first = START / "getting-started.md"
    printed = reader.follow(first)
    for text in ("1 invocations, 0 failed", '"Hello, world!"', "make_bucket: pictures", "TableNames"):
        assert text in printed

    (reader.checkout / "template.yaml").write_text(TEMPLATE)
    (reader.checkout / "import.yaml").write_text(IMPORT_TEMPLATE)
    reader.run(EXISTING_RESOURCES)
    printed = "".join(reader.follow(page) for page in sorted(START.glob("*.md")) if page != first)
    for text in ('"StackStatus": "CREATE_COMPLETE"', "StackDriftDetectionId", '"Identifier": "app"'):
        assert text in printed
    reader.run("aws cloudformation wait stack-import-complete --stack-name orders")
