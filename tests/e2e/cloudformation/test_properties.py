"""Each property of each resource type works, or Hearth names it: in a warning that it has no effect, or in the reason
of the resource's failure. If Hearth lacks a setting, the reason names a placeholder with which the stack deploys.

Each leaf of a type's schema gets a stack of its own (`property_probes.py`), and each value of a short enum too. The
suite `e2e` has three types, and `make test SUITE=stacks` has all. HEARTH_STACK_TYPES selects types by a regular
expression."""

import collections
import concurrent.futures
import contextlib
import json
import os
import re

import pytest

from support.harness import Cluster
from support.property_probes import ALL_CASES, at, probes
from support.property_values import ACCESS_POINT, ESSENTIAL, INVALID, OBJECTS, UNREPORTED, WITHOUT_PROBES
from support.stack_cases import resource
from support.stacks import SCHEMAS, Services, Stack, create_shared, is_replacing

DEFAULT_TYPES = "Logs::MetricFilter|Kinesis::Stream"
SELECTED = [kind for kind in ALL_CASES if re.search(os.environ.get("HEARTH_STACK_TYPES", DEFAULT_TYPES), kind)]
Outcome = collections.namedtuple("Outcome", "verdict reason")
ACCEPTED = ("works", "ignored", "placeholder", "essential", "invalid", "unreported")


def scalars(value, name=""):
    """The keys and scalars in a value as texts in lower case, each with the name of its member."""
    if isinstance(value, str) and value.startswith("{"):
        with contextlib.suppress(ValueError):
            value = json.loads(value)
    if isinstance(value, dict):
        return [one for key, member in value.items() for one in scalars(key, name) + scalars(member, key)]
    if isinstance(value, (list, tuple)):
        return [one for item in value for one in scalars(item, name)]
    return [(name.lower(), str(value).lower().removesuffix(".0"))]


def is_reported(api, stack, probe):
    """Whether the case's own calls, which do not involve CloudFormation, return the value."""
    if not probe.case.read:
        return False
    ids = {key[0]: id for key, id in stack.ids().items()}
    found = scalars(probe.case.read(api, ids["X"], ids))
    outputs = stack.calls.describe_stacks(StackName=stack.name)["Stacks"][0].get("Outputs")
    for name, text in scalars(outputs[0]["OutputValue"] if outputs else probe.value, probe.path[-1]):
        # A flag counts only in a member of the same name. A service may report a name as a part of an ARN.
        others = [other for key, other in found if key == name or text not in ("true", "false")]
        if not any(text in other if len(text) > 3 else text == other for other in others):
            return False
    return True


def of_failure(probe, failure):
    reason = re.sub(r'.*Resource handler returned message: "(.*)" \(RequestToken.*', r"\1", failure, flags=re.DOTALL)
    if not failure.startswith("X0 "):
        return Outcome("has a failing supporting resource", failure)
    if "--placeholders" in reason:
        # The setting may be a sibling that AWS requires too.
        is_own = f"--placeholders AWS::{probe.case.kind}.{probe.path[0]}" in reason
        return Outcome("placeholder" if is_own else "fails for another property", reason)
    letters = re.sub(r"\W", "", reason).lower()
    is_quoted = isinstance(probe.value, str) and probe.value in reason
    if not is_quoted and not any(name.lower() in letters for name in probe.path):
        return Outcome("fails without its name", reason)
    if probe.matching(ESSENTIAL):
        return Outcome("essential", reason)
    if "Hearth" in reason:
        return Outcome("has no placeholder", reason)
    return Outcome("invalid" if any(map(probe.matching, INVALID.values())) else "fails", reason)


def of_success(api, stack, probe):
    call = {"StackName": stack.name, "LogicalResourceId": "X0"}
    warning = stack.calls.describe_stack_resource(**call)["StackResourceDetail"].get("ResourceStatusReason", "")
    path = ".".join(probe.path) + "."
    is_named = any(path.startswith(f"{name}.") for name in re.findall(r"[A-Z][\w.]*\w", warning))
    if is_named or warning.startswith("Placeholder:"):
        return Outcome("ignored", warning)
    drift = {}
    with contextlib.suppress(stack.calls.exceptions.ClientError):
        drift = stack.calls.detect_stack_resource_drift(**call)["StackResourceDrift"]
    if drift.get("PropertyDifferences"):
        return Outcome("has drifted", json.dumps(drift["PropertyDifferences"]))
    # Drift detection does not read the properties that only a replacement can change.
    is_compared = at(json.loads(drift.get("ExpectedProperties", "{}")), probe.path) is not None
    is_read = is_compared and not is_replacing(probe.case, probe.path[0])
    if is_read or is_reported(api, stack, probe):
        return Outcome("works", "")
    return Outcome("unreported" if any(map(probe.matching, UNREPORTED.values())) else "has no effect or warning", "")


def deploy(api, name, probe):
    stack = Stack(api, name, poll_seconds=0.1)
    if stack.deploy(probe.template()) == "CREATE_COMPLETE":
        outcome = of_success(api, stack, probe)
    else:
        outcome = of_failure(probe, stack.failures()[-1])
    stack.calls.delete_stack(StackName=name)
    return outcome


def prepare(api):
    """Creates what the probes refer to."""
    bucket = create_shared(api)["Bucket1"]
    for key, body in OBJECTS.items():
        api("s3").put_object(Bucket=bucket, Key=key, Body=body)
    subnet = {"Value": api("ec2").describe_subnets()["Subnets"][0]["SubnetId"], "Export": {"Name": "Subnet"}}
    template = {"Resources": {"Empty": {"Type": "AWS::CDK::Metadata"}}, "Outputs": {"Subnet": subnet}}
    Stack(api, "network").expect(template, "CREATE_COMPLETE")


def sweep(directory, all_probes, extra=()):
    options = (
        f'[gateway]\naccess_points = ["{ACCESS_POINT}"]\n[worker.access_points."{ACCESS_POINT}"]\ndirectory = "/srv"'
    )
    with Cluster(directory, extra=extra, options=options) as cluster, concurrent.futures.ThreadPoolExecutor(8) as pool:
        api = Services(cluster)
        prepare(api)
        return list(pool.map(lambda one: deploy(api, f"p{one[0]}", one[1]), enumerate(all_probes)))


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    all_probes = [probe for kind in SELECTED for probe in probes(kind)]
    return list(zip(all_probes, sweep(tmp_path_factory.mktemp("properties"), all_probes)))


@pytest.mark.parametrize("kind", SELECTED)
def test_each_property_works_or_is_named(results, kind):
    own = [(probe, outcome) for probe, outcome in results if probe.case.kind == kind]
    problems = [f"{probe} {verdict}: {reason}" for probe, (verdict, reason) in own if verdict not in ACCEPTED]
    assert not problems, "\n".join(problems)


def test_a_rejected_setting_deploys_with_the_entry_that_its_rejection_names(results, tmp_path):
    rejected = [probe for probe, outcome in results if outcome.verdict == "placeholder"]
    entries = {entry for _, outcome in results for entry in re.findall(r"--placeholders ([^`]+)`", outcome.reason)}
    if not rejected:
        pytest.skip("the selected types have no unsupported setting")
    outcomes = sweep(tmp_path, rejected, ["--placeholders", ",".join(entries)])
    problems = [
        f"{probe}: {one}" for probe, one in zip(rejected, outcomes) if not one.reason.startswith("Placeholder:")
    ]
    assert not problems, "\n".join(problems)


def test_each_type_has_probes():
    assert {kind for kind in SCHEMAS if not re.match(WITHOUT_PROBES, kind)} == {f"AWS::{kind}" for kind in ALL_CASES}


@pytest.mark.parametrize("reference", ["ssm:/no/such", "ssm-secure:/no/such:1", "secretsmanager:no/such"])
def test_a_missing_dynamic_reference_is_named(cluster, name, reference):
    stack, text = Stack(Services(cluster), name), "{{resolve:" + reference + "}}"
    stack.expect({"Resources": {"Topic": resource("SNS::Topic", DisplayName=text)}}, "ROLLBACK_COMPLETE")
    assert re.search(f"Cannot resolve {re.escape(text)}: .*HandlerErrorCode: NotFound", stack.failures()[0])


def test_a_plain_reference_to_a_secure_parameter_is_rejected(cluster, name):
    api = Services(cluster)
    api("ssm").put_parameter(Name=name, Value="secret", Type="SecureString")
    stack, text = Stack(api, name), "{{resolve:ssm:" + name + "}}"
    stack.expect({"Resources": {"Topic": resource("SNS::Topic", DisplayName=text)}}, "ROLLBACK_COMPLETE")
    assert f"secure parameter {name}" in stack.failures()[0]
