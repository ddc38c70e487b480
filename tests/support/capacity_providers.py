"""Creates capacity providers and the configurations that refer to them."""

VPC = {"SubnetIds": ["subnet-0"], "SecurityGroupIds": []}
OPERATOR = {"CapacityProviderOperatorRoleArn": "arn:aws:iam::000000000000:role/operator"}


def arn(name):
    return f"arn:aws:lambda:us-east-1:000000000000:capacity-provider:{name}"


def on(name):
    return {"LambdaManagedInstancesCapacityProviderConfig": {"CapacityProviderArn": arn(name)}}


def tags(**labels):
    return {"Mode": "Explicit", "ExplicitTags": labels}


def provide(client, name, **members):
    return client.create_capacity_provider(
        CapacityProviderName=name, VpcConfig=VPC, PermissionsConfig=OPERATOR, **members
    )
