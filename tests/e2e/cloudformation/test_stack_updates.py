"""Every update and rollback of a stack ends in the state that a fresh stack of the template in force has, as the
services report it.

A stack has one resource for each property of a type (`stack_cases.py`). The property is added, changed and removed, and
each of these steps first fails twice: in the resource itself and in a later one. Drift detection must find nothing.
Then the logical ids change, and the stacks are deleted with both policies. The suite `e2e` has three types, and
`make test SUITE=stacks` has all. HEARTH_STACK_TYPES selects types by a regular expression."""

import concurrent.futures
import os
import re

import pytest

from support.harness import ROLE, Cluster
from support.stack_cases import CASES, WITHOUT_CASE, workflow
from support.stacks import (
    BASE,
    FIRST,
    RULES,
    SCHEMAS,
    SECOND,
    Services,
    Stack,
    create_shared,
    is_replacing,
    observe,
    poison_of,
    template,
)

DEFAULT_TYPES = "Events::Rule|SNS::Subscription|V2::Route"
SELECTED = [kind for kind in CASES if re.search(os.environ.get("HEARTH_STACK_TYPES", DEFAULT_TYPES), kind)]


def exercise(api, number, case):
    """Takes all steps for one type, and returns the differences."""
    # `observe` masks a stack's name, so the name must be too long to occur in a random suffix.
    prefix = f"case{number}"
    problems, stack = [], Stack(api, f"{prefix}u")
    fresh = {}
    for state, one in {FIRST: Stack(api, f"{prefix}a"), SECOND: Stack(api, f"{prefix}b"), BASE: stack}.items():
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
            problems += [
                f"{name}: wrong state after the deletion: {left[name]}"
                for name in left
                if (left[name] == fresh[state][name]) != (state == FIRST)
            ]
    for name, values in case.values.items():
        if fresh[FIRST][name].startswith("missing") or fresh[FIRST][name] in (
            fresh[BASE][name],
            len(values) > 1 and fresh[SECOND][name],
        ):
            problems.append(f"{name}: has no effect: {fresh[FIRST][name]}")
    lasting = {f"X{n}": ids[f"X{n}"] for n, name in enumerate(case.values) if not is_replacing(case, name)}
    for id in lasting.values() if case.data else ():
        case.data[0](api, id)

    def check(step, state, kept):
        now = stack.ids()
        found = observe(api, case, stack, now)
        problems.extend(
            f"{name} after {step}:\n  found {found[name]}\n  fresh {fresh[state][name]}"
            for name in found
            if found[name] != fresh[state][name]
        )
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
    assert stack.deploy(template(case, BASE, prefix="Y")) in ("UPDATE_COMPLETE", "UPDATE_ROLLBACK_COMPLETE"), (
        stack.failures()
    )
    check("new logical ids", BASE, {})
    assert stack.delete() == "DELETE_COMPLETE", stack.failures()
    return problems


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    """The steps mostly wait, so all types take them at once. The cluster is their own, because retained resources
    stay."""
    with Cluster(tmp_path_factory.mktemp("updates")) as cluster:
        api = Services(cluster)
        create_shared(api)
        with concurrent.futures.ThreadPoolExecutor(10) as pool:
            yield {kind: pool.submit(exercise, api, number, CASES[kind]) for number, kind in enumerate(SELECTED)}


@pytest.mark.parametrize("kind", SELECTED)
def test_each_step_ends_as_a_fresh_stack(results, kind):
    problems = results[kind].result()
    assert not problems, "\n".join(problems)


def test_a_substituted_definition_has_not_drifted_and_shows_no_secret(tmp_path):
    properties = {
        "RoleArn": ROLE,
        "DefinitionString": workflow("${Word}"),
        "DefinitionSubstitutions": {"Word": {"Ref": "Password"}},
    }
    declared = {
        "Parameters": {"Password": {"Type": "String", "NoEcho": True, "Default": "open sesame"}},
        "Resources": {"Machine": {"Type": "AWS::StepFunctions::StateMachine", "Properties": properties}},
    }
    with Cluster(tmp_path) as cluster:
        stack = Stack(Services(cluster), "substituted")
        stack.expect(declared, "CREATE_COMPLETE")
        result = stack.calls.detect_stack_resource_drift(StackName=stack.name, LogicalResourceId="Machine")
    assert "open sesame" not in str(result)
    assert result["StackResourceDrift"]["StackResourceDriftStatus"] == "IN_SYNC"


def test_each_type_and_property_is_exercised_or_listed_with_a_reason():
    listed = [kind for names in WITHOUT_CASE.values() for kind in names.split()]
    assert sorted(f"AWS::{kind}" for kind in [*CASES, *listed]) == sorted(SCHEMAS)
    counts = dict.fromkeys(("exercised", "skipped", "ignored, rejected or immutable by rules.json"), 0)
    for kind, case in CASES.items():
        schema, rules = SCHEMAS[f"AWS::{kind}"], RULES.get(f"AWS::{kind}", {})
        skipped = [name for names in case.skipped.values() for name in names.split()]
        ruled = [name for key in ("ignored", "unsupported", "immutable") for name in rules.get(key, [])]
        # A rule for a nested property, or for some values, leaves the property to the case.
        ruled = {name for name in ruled if isinstance(name, str) and "." not in name}
        assert sorted([*case.values, *skipped, *ruled]) == sorted(
            set(schema["properties"]) - set(schema.get("read_only", []))
        ), kind
        for key, names in zip(counts, (case.values, skipped, ruled)):
            counts[key] += len(names)
    print(f"{len(CASES)} types with a case, {len(listed)} without; properties: {counts}")
