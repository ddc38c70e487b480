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


def shared(slots=None):
    """The members that make a function share its sandboxes."""
    config = on("default")
    if slots:
        config["LambdaManagedInstancesCapacityProviderConfig"]["PerExecutionEnvironmentMaxConcurrency"] = slots
    return {"CapacityProviderConfig": config}


def limit_to_one_sandbox(client, name):
    client.publish_version(FunctionName=name, PublishTo="LATEST_PUBLISHED")
    client.put_function_scaling_config(
        FunctionName=name, Qualifier="$LATEST.PUBLISHED", FunctionScalingConfig={"MaxExecutionEnvironments": 1}
    )
