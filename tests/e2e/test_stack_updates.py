"""Every update and rollback of a stack ends in the state that a fresh stack of the template in force has, as the services report it.

A stack has one resource for each property of a type (`stack_cases.py`). The property is added, changed and removed, and each of these steps
first fails twice: in the resource itself and in a later one. Drift detection must find nothing. Then the logical ids change, and the stacks are deleted with both policies.
`make test` has four types, and `make test-stacks` has all. HEARTH_STACK_TYPES selects types by a regular expression."""

import concurrent.futures
import datetime
import json
import os
import re
import threading

import botocore.exceptions
import pytest
from harness import ROOT, Cluster, until, zipped
from stack_cases import CASES, LAYER_KEY, WITHOUT_CASE, shared_template

SCHEMAS, RULES = ({kind: facts for file in ROOT.glob(f"services/*/resource-{name}.json") for kind, facts in json.loads(file.read_text()).items()}
                  for name in ("schemas", "rules"))
IN_MAKE_TEST = "DynamoDB::Table|Events::Rule|SNS::Subscription|V2::Route"
SELECTED = [kind for kind in CASES if re.search(os.environ.get("HEARTH_STACK_TYPES", IN_MAKE_TEST), kind)]
# The members of responses that differ between two equal resources.
VOLATILE = re.compile(r"ResponseMetadata|RevisionId|Last(Modifi|Update|Changed|Accessed|Processing|Decrease|Increase)|Creat(ed|ion|e)(Date|Time|At)"
                      r"|ItemCount|SizeBytes|KeyMaterialId|UpdatedTimestamp|TransitionedTimestamp|LastAuthorized|NextRotation|NumberOfDecreases|StateTransitionReason", re.IGNORECASE)
BASE, FIRST, SECOND = range(3)


class Services:
    """One client for each service, for all threads."""

    def __init__(self, cluster, retries=3):
        self.cluster, self.retries, self.lock, self.clients = cluster, retries, threading.Lock(), {}

    def __call__(self, service):
        with self.lock:
            if service not in self.clients:
                self.clients[service] = self.cluster.client(service=service, retries=self.retries, max_pool_connections=32)
            return self.clients[service]


class Stack:
    def __init__(self, api, name):
        self.calls, self.name, self.id = api("cloudformation"), name, None

    def deploy(self, template):
        call = self.calls.update_stack if self.id else self.calls.create_stack
        self.id = call(StackName=self.name, TemplateBody=json.dumps(template), Capabilities=["CAPABILITY_NAMED_IAM", "CAPABILITY_AUTO_EXPAND"])["StackId"]
        return self.settled()

    def delete(self):
        self.calls.delete_stack(StackName=self.name)
        return self.settled()

    def settled(self):
        def status():
            found = self.calls.describe_stacks(StackName=self.id)["Stacks"][0]["StackStatus"]
            return not found.endswith("_IN_PROGRESS") and found
        return until(status, f"{self.name} settled", 240, every=0.15)

    def failures(self):
        """The failures of the last operation."""
        found = []
        for page in self.calls.get_paginator("describe_stack_events").paginate(StackName=self.id):
            for event in page["StackEvents"]:
                reason = event.get("ResourceStatusReason", "")
                if reason == "User Initiated":
                    return found
                if event["ResourceStatus"].endswith("FAILED"):
                    found.append(f"{event['LogicalResourceId']} {event['ResourceStatus']}: {reason}")
        return found

    def expect(self, template, status):
        found = self.deploy(template)
        assert found == status, " | ".join([self.name, found, *self.failures()])

    def drift(self):
        """The resources that differ from the template, with their status and their differences."""
        self.calls.detect_stack_drift(StackName=self.name)
        statuses = ["DELETED", "MODIFIED", "UNKNOWN"]
        found = self.calls.describe_stack_resource_drifts(StackName=self.name, StackResourceDriftStatusFilters=statuses)["StackResourceDrifts"]
        return {one["LogicalResourceId"]: (one["StackResourceDriftStatus"], one["PropertyDifferences"] or one.get("DriftStatusReason")) for one in found}

    def ids(self):
        pages = self.calls.get_paginator("list_stack_resources").paginate(StackName=self.id)
        return {one["LogicalResourceId"]: one.get("PhysicalResourceId") for page in pages for one in page["StackResourceSummaries"]}


def localized(value, names, number):
    """A part of a case for the resource with this number, which has its own supporting resources and names."""
    text = re.sub(r'("Ref": |"Fn::GetAtt": \[)"(\w)"', lambda found: f'{found[1]}"{found[2]}{number}"' if found[2] in names else found[0], json.dumps(value))
    return json.loads(re.sub(r"@(?!example)", str(number), text))


def used_support(case, name):
    """The supporting resources that the resource for one property refers to. Cases that read them have all."""
    text = json.dumps([case.base, case.needs.get(name), case.values[name], case.poison]) if "EventSourceMapping" in case.kind else None
    return {key: value for key, value in case.support.items() if text is None or f'"{key}"' in text}


def template(case, state, prefix="X", poison=None, is_broken=False):
    resources = {}
    for number, (name, values) in enumerate(case.values.items()):
        properties = {**case.base, **case.needs.get(name, {})}
        if state != BASE:
            properties[name] = values[min(state, len(values)) - 1]
        own = {**used_support(case, name), prefix: {"Type": f"AWS::{case.kind}", "Properties": {**properties, **(poison or {})}}}
        resources.update({f"{key}{number}": localized(declared, case.support, number) for key, declared in own.items()})
    if is_broken:
        resources["Broken"] = {"Type": "AWS::SSM::Parameter", "DependsOn": list(resources), "Properties": {"Type": "Wrong", "Value": "x"}}
    return {"Resources": resources}


def normalized(value):
    """A response without volatile members, and without empty ones: services report an unset value in several ways."""
    if isinstance(value, dict):
        members = {name: normalized(member) for name, member in value.items() if not VOLATILE.search(name)}
        # The presence of this empty structure is the setting.
        members.update({"EventBridgeConfiguration": True} if "EventBridgeConfiguration" in value else {})
        return {name: member for name, member in members.items() if member is not None} or None
    if isinstance(value, (list, tuple)):
        items = [normalized(item) for item in value]
        return items if any(item is not None for item in items) else None
    if isinstance(value, datetime.datetime):
        return value.isoformat()
    return None if value is False or value == "" else value


def observe(api, case, stack, ids):
    """The state of the resource for each property. Generated names and ids are replaced by placeholders."""
    states = {}
    for number, name in enumerate(case.values):
        own = {key[0].replace("Y", "X"): id for key, id in ids.items() if key[1:] == str(number)}
        try:
            text = json.dumps(normalized(case.read(api, own["X"], own)), sort_keys=True)
        except (botocore.exceptions.ClientError, IndexError) as error:
            text = f"missing: {type(error).__name__}"
        for key, id in own.items():
            if re.fullmatch(r"[a-z0-9]{6,26}|.*[0-9a-f]{12}|.*:csc-\w+|us-east-1_\w+", id) and stack.name not in id.rsplit(":", 1)[-1]:
                text = text.replace(id, f"<{key}>")
        text = re.sub(rf"{stack.name}-([a-z]){number}-[a-z0-9]{{12}}", lambda found: f"<{found[1].upper().replace('Y', 'X')}>", text, flags=re.IGNORECASE)
        states[name] = text.replace(stack.name, "<stack>")
    return states


def poison_of(case):
    schema = SCHEMAS[f"AWS::{case.kind}"]
    if case.poison is not None or "Tags" not in case.values:
        return case.poison
    is_map = isinstance(case.values["Tags"][0], dict) or schema.get("has_tag_map")
    return {"Tags": {"aws:" + "k" * 200: "v"} if is_map else [{"Key": "aws:" + "k" * 200, "Value": "v"}]}


def is_replacing(case, name):
    rules = RULES.get(f"AWS::{case.kind}", {})
    lists = [SCHEMAS[f"AWS::{case.kind}"].get("create_only", []), *(rules.get(key, []) for key in ("replacing", "replacing_on_presence", "in_place"))]
    return any(name in names for names in lists)


def exercise(api, number, case):
    """Takes all steps for one type, and returns the differences."""
    problems, stack = [], Stack(api, f"s{number}u")
    fresh = {}
    for state, one in {FIRST: Stack(api, f"s{number}a"), SECOND: Stack(api, f"s{number}b"), BASE: stack}.items():
        declared = template(case, state)
        if state == FIRST:
            declared["Conditions"] = {"Keep": {"Fn::Equals": [1, 1]}}
            for resource in declared["Resources"].values():
                resource["DeletionPolicy"] = {"Fn::If": ["Keep", "Retain", "Delete"]}
        one.expect(declared, "CREATE_COMPLETE")
        ids = one.ids()
        fresh[state] = observe(api, case, one, ids)
        problems += [f"{key} of a fresh stack has drifted: {drift}" for key, drift in one.drift().items()]
        if state != BASE:
            assert one.delete() == "DELETE_COMPLETE", one.failures()
            left = observe(api, case, one, ids)
            problems += [f"{name}: wrong state after the deletion: {left[name]}" for name in left if (left[name] == fresh[state][name]) != (state == FIRST)]
    for name, values in case.values.items():
        if fresh[FIRST][name].startswith("missing") or fresh[FIRST][name] in (fresh[BASE][name], len(values) > 1 and fresh[SECOND][name]):
            problems.append(f"{name}: has no effect: {fresh[FIRST][name]}")
    lasting = {f"X{n}": ids[f"X{n}"] for n, name in enumerate(case.values) if not is_replacing(case, name)}
    for id in lasting.values() if case.data else ():
        case.data[0](api, id)

    def check(step, state, kept):
        now = stack.ids()
        found = observe(api, case, stack, now)
        problems.extend(f"{name} after {step}:\n  found {found[name]}\n  fresh {fresh[state][name]}" for name in found if found[name] != fresh[state][name])
        problems.extend(f"{key} is another resource after {step}" for key in kept if now.get(key) != kept[key])
        return now

    steps = [("add", BASE, FIRST), ("change", FIRST, SECOND), ("remove", SECOND, BASE)]
    for step, old, new in steps:
        if template(case, old) == template(case, new):
            continue
        stack.expect(template(case, new, is_broken=True), "UPDATE_ROLLBACK_COMPLETE")
        check(f"the rollback of {step}", old, ids)
        if poison := poison_of(case):
            stack.expect(template(case, new, poison=poison), "UPDATE_ROLLBACK_COMPLETE")
            check(f"the failure of {step}", old, ids)
        stack.expect(template(case, new), "UPDATE_COMPLETE")
        problems += stack.failures()
        ids = check(step, new, lasting)
    problems += [f"{key} has lost its data" for key, id in lasting.items() if case.data and not case.data[1](api, id)]
    stack.expect(template(case, FIRST, prefix="Y", is_broken=True), "UPDATE_ROLLBACK_COMPLETE")
    check("the rollback of new logical ids", BASE, ids)
    # A resource with a name of its own cannot move, and must stay.
    assert stack.deploy(template(case, BASE, prefix="Y")) in ("UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"), stack.failures()
    check("new logical ids", BASE, {})
    assert stack.delete() == "DELETE_COMPLETE", stack.failures()
    return problems


def create_shared(api):
    stack = Stack(api, "shared")
    stack.expect(shared_template(), "CREATE_COMPLETE")
    api("s3").put_object(Bucket=stack.ids()["Bucket1"], Key=LAYER_KEY, Body=zipped({"python/a.py": ""}))


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """The steps mostly wait, so all types take them at once. The cluster is their own, because retained resources stay."""
    cluster = Cluster(tmp_path_factory.mktemp("updates")).start()
    try:
        api = Services(cluster)
        create_shared(api)
        with concurrent.futures.ThreadPoolExecutor(10) as pool:
            yield {kind: pool.submit(exercise, api, number, CASES[kind]) for number, kind in enumerate(SELECTED)}
    finally:
        cluster.stop()


@pytest.mark.parametrize("kind", SELECTED)
def test_each_step_ends_as_a_fresh_stack(results, kind):
    problems = results[kind].result()
    assert not problems, "\n".join(problems)


def test_each_type_and_property_is_exercised_or_listed_with_a_reason():
    listed = [kind for names in WITHOUT_CASE.values() for kind in names.split()]
    assert sorted(f"AWS::{kind}" for kind in [*CASES, *listed]) == sorted(SCHEMAS)
    counts = dict.fromkeys(("exercised", "skipped", "ignored, rejected or immutable by rules.json"), 0)
    for kind, case in CASES.items():
        schema, rules = SCHEMAS[f"AWS::{kind}"], RULES.get(f"AWS::{kind}", {})
        skipped = [name for names in case.skipped.values() for name in names.split()]
        ruled = [name for key in ("ignored", "unsupported", "immutable") for name in rules.get(key, [])]
        assert sorted([*case.values, *skipped, *ruled]) == sorted(set(schema["properties"]) - set(schema.get("read_only", []))), kind
        for key, names in zip(counts, (case.values, skipped, ruled)):
            counts[key] += len(names)
    print(f"{len(CASES)} types with a case, {len(listed)} without; properties: {counts}")
