"""Stacks of real resources: created, changed and deleted by boto3, as SAM, the CLI and CDK do it."""

import json
import uuid

import boto3
import pytest

from support.harness import until
from support.stacks import ended

FUNCTION = """
Parameters:
  Greeting: {Type: String, Default: hello}
Resources:
  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument:
        Version: 2012-10-17
        Statement: [{Effect: Allow, Action: 'sts:AssumeRole', Principal: {Service: lambda.amazonaws.com}}]
      Policies:
        - PolicyName: read
          PolicyDocument: {Version: 2012-10-17, Statement: [{Effect: Allow, Action: 'ssm:*', Resource: '*'}]}
  Greeter:
    Type: AWS::Lambda::Function
    Properties:
      Runtime: python3.11
      Handler: index.handler
      Role: !GetAtt Role.Arn
      MemorySize: '256'
      Timeout: 30
      Environment: {Variables: {GREETING: !Ref Greeting}}
      Code:
        ZipFile: |
          import os, cfnresponse
          def handler(event, context):
              if "RequestType" in event:
                  kind = event["RequestType"]
                  cfnresponse.send(event, context, cfnresponse.SUCCESS, {"Answer": kind + event["ResourceProperties"]["Word"]}, "custom")
                  return
              return os.environ["GREETING"]
  Logs:
    Type: AWS::Logs::LogGroup
    Properties: {LogGroupName: !Sub '/aws/lambda/${Greeter}', RetentionInDays: 3}
  Custom:
    Type: Custom::Word
    Properties: {ServiceToken: !GetAtt Greeter.Arn, Word: x}
  Kept:
    Type: AWS::SSM::Parameter
    Properties: {Type: String, Value: !GetAtt Custom.Answer}
Outputs:
  Function: {Value: !Ref Greeter}
  Parameter: {Value: !Ref Kept}
  Answer: {Value: !GetAtt Custom.Answer}
"""


def test_an_application_is_deployed_changed_and_deleted(cluster, client, stacks):
    name = f"app-{uuid.uuid4().hex[:8]}"
    identifier = stacks.create_stack(StackName=name, TemplateBody=FUNCTION, Capabilities=["CAPABILITY_IAM"])["StackId"]
    stack = ended(stacks, name, "CREATE_COMPLETE")
    outputs = {output["OutputKey"]: output["OutputValue"] for output in stack["Outputs"]}
    assert outputs["Answer"] == "Createx"
    assert cluster.client(service="ssm").get_parameter(Name=outputs["Parameter"])["Parameter"]["Value"] == "Createx"

    def invoked():
        return json.loads(client.invoke(FunctionName=outputs["Function"])["Payload"].read())

    assert invoked() == "hello"
    parameters = [{"ParameterKey": "Greeting", "ParameterValue": "hola"}]
    stacks.update_stack(
        StackName=name, UsePreviousTemplate=True, Parameters=parameters, Capabilities=["CAPABILITY_IAM"]
    )
    ended(stacks, name, "UPDATE_COMPLETE")
    assert invoked() == "hola"
    assert client.get_function_configuration(FunctionName=outputs["Function"])["MemorySize"] == 256

    stacks.delete_stack(StackName=name)
    ended(stacks, identifier, "DELETE_COMPLETE")
    with pytest.raises(client.exceptions.ResourceNotFoundException):
        client.get_function(FunctionName=outputs["Function"])
    assert not stacks.list_stack_resources(StackName=identifier)["StackResourceSummaries"]


SERVERLESS = """
Transform: AWS::Serverless-2016-10-31
Resources:
  Hello:
    Type: AWS::Serverless::Function
    Properties:
      Runtime: python3.11
      Handler: index.handler
      InlineCode: "def handler(event, context): return 'served'"
      FunctionUrlConfig: {AuthType: NONE}
Outputs:
  Function: {Value: !Ref Hello}
"""


def test_a_serverless_template_is_translated_by_the_official_translator(client, stacks):
    name = f"sam-{uuid.uuid4().hex[:8]}"
    stacks.create_change_set(
        StackName=name,
        ChangeSetName="first",
        ChangeSetType="CREATE",
        TemplateBody=SERVERLESS,
        Capabilities=["CAPABILITY_IAM"],
    )
    change_set = stacks.describe_change_set(StackName=name, ChangeSetName="first")
    assert change_set["Status"] == "CREATE_COMPLETE", change_set
    kinds = {change["ResourceChange"]["ResourceType"] for change in change_set["Changes"]}
    assert kinds == {"AWS::IAM::Role", "AWS::Lambda::Function", "AWS::Lambda::Permission", "AWS::Lambda::Url"}
    stacks.execute_change_set(StackName=name, ChangeSetName="first")
    stack = ended(stacks, name, "CREATE_COMPLETE")
    function = stack["Outputs"][0]["OutputValue"]
    assert json.loads(client.invoke(FunctionName=function)["Payload"].read()) == "served"
    stacks.delete_stack(StackName=name)
    until(
        lambda: not any(name == stack["StackName"] for stack in stacks.describe_stacks()["Stacks"]), "the stack is gone"
    )


def test_unknown_resource_types_are_rejected_before_anything_is_created(stacks):
    template = json.dumps({"Resources": {"A": {"Type": "AWS::EC2::Instance"}, "B": {"Type": "AWS::SSM::Parameter"}}})
    with pytest.raises(stacks.exceptions.ClientError) as refused:
        stacks.create_stack(StackName="never", TemplateBody=template)
    assert "Unrecognized resource types: [AWS::EC2::Instance]" in str(refused.value)
    with pytest.raises(stacks.exceptions.ClientError) as missing:
        stacks.describe_stacks(StackName="never")
    assert missing.value.response["Error"] == {
        "Type": "Sender",
        "Code": "ValidationError",
        "Message": "Stack with id never does not exist",
    }


def test_a_caller_creates_only_what_its_policies_allow(cluster, stacks):
    iam = cluster.client(service="iam")
    user = f"u-{uuid.uuid4().hex[:8]}"
    iam.create_user(UserName=user)
    policy = {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "cloudformation:*", "Resource": "*"}],
    }
    iam.put_user_policy(UserName=user, PolicyName="p", PolicyDocument=json.dumps(policy))
    key = iam.create_access_key(UserName=user)["AccessKey"]
    limited = boto3.client(
        "cloudformation",
        endpoint_url=cluster.info["endpoint"],
        region_name=cluster.info["region"],
        aws_access_key_id=key["AccessKeyId"],
        aws_secret_access_key=key["SecretAccessKey"],
    )
    template = "Resources: {P: {Type: AWS::SSM::Parameter, Properties: {Type: String, Value: x}}}"
    name = f"denied-{user}"
    until(lambda: limited.describe_stacks() is not None, "the gateway knows the key")
    limited.create_stack(StackName=name, TemplateBody=template)
    ended(stacks, name, "ROLLBACK_COMPLETE")
    reasons = [
        event.get("ResourceStatusReason", "") for event in stacks.describe_stack_events(StackName=name)["StackEvents"]
    ]
    assert any("not authorized to perform: ssm:PutParameter" in reason for reason in reasons), reasons
    stacks.delete_stack(StackName=name)
