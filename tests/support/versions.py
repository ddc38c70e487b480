"""Functions that report their version, and readers of Lambda's responses and errors."""

from support.harness import active, zipped

APP = "def handler(event, context):\n    return ['{tag}', context.function_version, context.invoked_function_arn]\n"


def app(tag):
    return {"app.py": APP.format(tag=tag)}


def update(client, name, tag, **members):
    response = client.update_function_code(FunctionName=name, ZipFile=zipped(app(tag)), **members)
    active(client, name)
    return response


def arn(client, name):
    return client.get_function_configuration(FunctionName=name)["FunctionArn"]


def document(answer):
    return {key: value for key, value in answer.items() if key != "ResponseMetadata"}
