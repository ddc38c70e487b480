"""Random sequences of updates over a collection of applications: updates.py FOLDER [SEQUENCES [FIRST]]

A sequence deploys an application and updates it 10 times with values of `stack_cases.py`. A third of the updates get a
failure, and a node is killed during every fifth sequence. In the end the stack must have no drift, and its services
must report the same as for a fresh deployment of the template in force. The number of a sequence is its seed."""

import collections
import concurrent.futures
import copy
import json
import os
import pathlib
import random
import re
import sys
import threading
import time
import types

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))

from support.harness import running
from support.stack_cases import CASES, resource
from support.stacks import Services, Stack, create_shared, is_replacing, normalized, poison_of

UPDATES = 10
# The types whose state can be read without knowing the rest of the application.
KINDS = {
    f"AWS::{kind}": CASES[kind]
    for kind in """
    ApiGateway::ApiKey ApiGateway::RestApi ApiGateway::Stage ApiGatewayV2::Api ApiGatewayV2::Stage DynamoDB::Table Events::Rule IAM::Role
    Kinesis::Stream Lambda::EventSourceMapping Lambda::Function Logs::LogGroup S3::Bucket SNS::Topic SQS::Queue SSM::Parameter""".split()
}
# The properties that the rest of an application depends on, or that an OpenAPI document overwrites.
FIXED = """AssumeRolePolicyDocument Body Code EventPattern FunctionName Handler NotificationConfiguration PermissionsBoundary Role ShardCount
           StreamSpecification""".split()
OF_DOCUMENTS = "ApiKeySourceType BinaryMediaTypes CorsConfiguration Description EndpointConfiguration IpAddressType Name Policy Version".split()


def change(chance, template, number):
    """Sets or removes a property, or adds or removes a resource."""
    resources = template["Resources"]
    key = chance.choice([key for key, declared in resources.items() if declared["Type"] in KINDS])
    case, properties = KINDS[resources[key]["Type"]], resources[key].setdefault("Properties", {})
    if chance.random() < 0.15:
        if key.startswith("Added"):
            del resources[key]
        else:
            case = CASES[
                chance.choice(
                    ["DynamoDB::Table", "Logs::LogGroup", "S3::Bucket", "SNS::Topic", "SQS::Queue", "SSM::Parameter"]
                )
            ]
            resources[f"Added{number}"] = resource(case.kind, **case.base)
        return
    excluded = FIXED + (OF_DOCUMENTS if {"Body", "BodyS3Location"} & set(properties) else [])
    if any(declared["Type"] == "AWS::Lambda::EventSourceMapping" for declared in resources.values()):
        # A new mapping needs a role that may read its source, and use the key of a stream.
        excluded += ["ManagedPolicyArns", "Policies", "StreamEncryption"]
        # As on AWS, it also needs a queue whose visibility timeout is at least the function's timeout.
        excluded += ["VisibilityTimeout", "Timeout"]
    if "RedrivePolicy" in json.dumps(resources):
        # As on AWS, a queue cannot get its redrive policy back after its dead-letter queue has denied it.
        excluded += ["RedriveAllowPolicy"]
    names = [
        name
        for name, values in case.values.items()
        if name not in excluded
        and name not in case.needs
        and not is_replacing(case, name)
        and not re.search(r'"Ref"|Fn::GetAtt|@', json.dumps(values))
    ]
    present = [name for name in names if name in properties and name not in case.base]
    if present and chance.random() < 0.4:
        del properties[chance.choice(present)]
    else:
        name = chance.choice(names)
        properties[name] = chance.choice(case.values[name])


def add_failure(chance, template):
    """Lets a resource fail halfway, or a new one after all others."""
    resources = template["Resources"]
    key = chance.choice([key for key, declared in resources.items() if declared["Type"] in KINDS])
    if chance.random() < 0.5 and (poison := poison_of(KINDS[resources[key]["Type"]])):
        resources[key].setdefault("Properties", {}).update(poison)
    else:
        before = [key for key, declared in resources.items() if "Condition" not in declared]
        resources["Broken"] = {**resource("SSM::Parameter", Type="Wrong", Value="x"), "DependsOn": before}


def observe(api, stack, template):
    """The state of the resources, with logical ids in the place of physical ones."""
    ids, states = stack.ids(), {}
    names = {re.split("[:/|]", id)[-1]: key for key, id in ids.items()}
    for key, id in ids.items():
        declared = template["Resources"][key]
        if case := KINDS.get(declared["Type"]):
            parent = (
                declared.get("Properties", {}).get("RestApiId") or declared.get("Properties", {}).get("ApiId") or {}
            )
            text = json.dumps(normalized(case.read(api, id, {"A": ids.get(parent.get("Ref"))})), sort_keys=True)
            for name in sorted((name for name in names if len(name) > 5), key=len, reverse=True):
                text = text.replace(name, f"<{names[name]}>")
            # Layer versions and table streams get the next number or time.
            states[key] = re.sub(
                r"(:layer:[^:]+):\d+|/stream/[^\"]+|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", r"\1", text
            )
        else:
            states[key] = "exists"
    return states


class Sequences:
    def __init__(self, cluster, folder):
        sys.path.insert(0, folder)
        import run as runner

        info = cluster.info
        os.environ.update(AWS_ACCESS_KEY_ID=info["access_key_id"], AWS_SECRET_ACCESS_KEY=info["secret_access_key"])
        self.cluster, self.runner, self.api, self.killing = (
            cluster,
            runner,
            Services(cluster, retries=12),
            threading.Lock(),
        )
        self.counts = collections.Counter()
        index = json.loads(pathlib.Path(folder, "index.json").read_text())
        self.texts = {name: pathlib.Path(folder, "templates", f"{name}.yaml").read_text() for name in index}
        # Sequences run at the same time, so their resources must have generated names.
        self.apps = {
            name: app
            for name, app in index.items()
            if set(app["services"]) <= runner.CORE - {"custom", "cloudformation"}
            and not app.get("fixed_names")
            and not runner.outside(app)
            and not re.search("VpcConfig|Export:|Durable", self.texts[name])
        }
        self.target = runner.Target(types.SimpleNamespace(endpoint=info["endpoint"], endpoint_for=[], runtime=[]))
        self.target.prepare([self.texts[name] for name in self.apps])
        for path in pathlib.Path(folder, "templates").glob("*.d/*"):
            if path.parent.stem in self.apps:
                self.target.s3.put_object(
                    Bucket=self.target.bucket,
                    Key=f"{path.parent.name}/{path.name}",
                    Body=self.target.render(path.read_text()),
                )
        create_shared(self.api)

    def template(self, app, name):
        """The template after its transforms, with the parameters as defaults."""
        stacks = self.api("cloudformation")
        values = {
            key: self.runner.param_value(key, rules, self.target.env, name)
            for key, rules in self.apps[app].get("params", {}).items()
        }
        # The result of a transform is JSON.
        text = self.target.render(self.texts[app])
        text = (
            text if re.search("^Transform", text, re.MULTILINE) else f"{text}\nTransform: AWS::Serverless-2016-10-31\n"
        )
        made = stacks.create_change_set(
            StackName=f"{name}-plan",
            ChangeSetName="plan",
            ChangeSetType="CREATE",
            TemplateBody=text,
            Capabilities=["CAPABILITY_NAMED_IAM"],
            Parameters=[{"ParameterKey": key, "ParameterValue": value} for key, value in values.items()],
        )
        plan = stacks.describe_change_set(ChangeSetName=made["Id"])
        assert plan["Status"] == "CREATE_COMPLETE", (app, plan["StatusReason"])
        template = stacks.get_template(ChangeSetName=made["Id"], TemplateStage="Processed")["TemplateBody"]
        stacks.delete_stack(StackName=made["StackId"])
        for key, value in values.items():
            template["Parameters"][key]["Default"] = value
        return json.loads(json.dumps(template))

    def kill(self, chance):
        with self.killing:
            time.sleep(chance.random())
            node = chance.choice(self.cluster.nodes(chance.choice(["gateway", "gateway", "controller", "worker"])))
            self.cluster.kill(node)
            self.cluster.wait_restarted(node)
            self.counts["killed nodes"] += 1

    def run(self, number):
        """Returns the problems of one sequence."""
        chance = random.Random(number)
        app = sorted(self.apps)[number % len(self.apps)]
        stack, in_force = Stack(self.api, f"q{number}"), self.template(app, f"q{number}")
        stack.expect(in_force, "CREATE_COMPLETE")
        killer = threading.Thread(target=self.kill, args=[random.Random(number)])
        kill_at = chance.randrange(UPDATES) if number % 5 == 0 else None
        for step in range(UPDATES):
            template = copy.deepcopy(in_force)
            for part in range(chance.randint(1, 3)):
                change(chance, template, f"{step}x{part}")
            # So no update is rejected for being empty.
            template["Outputs"] = {**template.get("Outputs", {}), "Step": {"Value": str(step)}}
            is_broken = chance.random() < 1 / 3
            if is_broken:
                add_failure(chance, template)
            if step == kill_at:
                killer.start()
            status = stack.deploy(template)
            self.counts[status] += 1
            assert status in ("UPDATE_ROLLBACK_COMPLETE", not is_broken and "UPDATE_COMPLETE"), (
                app,
                step,
                status,
                stack.failures(),
            )
            in_force = template if status == "UPDATE_COMPLETE" else in_force
        if kill_at is not None:
            killer.join()
        problems, states = [f"{app}: {key} has drifted: {drift}" for key, drift in stack.drift().items()], []
        for one in (stack, Stack(self.api, stack.name)):
            if one is not stack:
                one.expect(in_force, "CREATE_COMPLETE")
            states.append(observe(self.api, one, in_force))
            assert one.delete() == "DELETE_COMPLETE", (app, one.failures())
        updated, fresh = states
        return problems + [
            f"{app}: {key}\n  found {updated.get(key)}\n  fresh {fresh.get(key)}"
            for key in {*updated, *fresh}
            if updated.get(key) != fresh.get(key)
        ]


def main(folder, count="200", first="0"):
    with running(3, 1, 2) as cluster, concurrent.futures.ThreadPoolExecutor(8) as pool:
        sequences, failed = Sequences(cluster, folder), 0
        for number, result in [
            (number, pool.submit(sequences.run, number)) for number in range(int(first), int(first) + int(count))
        ]:
            problems = [repr(result.exception())] if result.exception() else result.result()
            failed += bool(problems)
            print(f"sequence {number}: " + ("\n".join(problems) or "ok"), flush=True)
        print(f"{count} sequences over {len(sequences.apps)} applications, {failed} failed: {dict(sequences.counts)}")
        return bool(failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
