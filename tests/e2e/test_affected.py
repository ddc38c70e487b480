"""The selection of `make test SUITE=quick`."""

import runpy

import pytest

from support.harness import ROOT

affected = runpy.run_path(str(ROOT / "scripts" / "affected.py"))
Crate = affected["Crate"]
CRATES = {
    "crates/kit": Crate("hearth-kit", []),
    "gateway": Crate("hearth-gateway", ["services/events", "services/pipes"]),
    "services/events": Crate("hearth-events", ["services/secretsmanager"]),
    "services/new": Crate("hearth-new", []),
    "services/secretsmanager": Crate("hearth-secretsmanager", ["crates/kit"]),
    "tests": Crate("hearth-tests", []),
    "tests/sim": Crate("hearth-sim", []),
}
COMMANDS = "tests/e2e/cluster/test_commands.py"


@pytest.mark.parametrize(
    "path, filters, e2e, simulation",
    [
        (
            "services/secretsmanager/model.json",
            {"rdeps(=hearth-secretsmanager)"},
            {COMMANDS, "tests/e2e/secretsmanager", "tests/e2e/events"},
            False,
        ),
        ("services/new/src/lib.rs", {"rdeps(=hearth-new)"}, {"tests/e2e"}, False),
        ("crates/kit/src/lib.rs", {"rdeps(=hearth-kit)"}, {"tests/e2e"}, True),
        ("tests/sim/src/plan.rs", {"package(=hearth-sim)"}, {COMMANDS}, True),
        ("tests/support/harness.py", set(), {"tests/e2e"}, False),
        ("tests/e2e/sqs/test_queues.py", set(), {COMMANDS, "tests/e2e/sqs/test_queues.py"}, False),
        ("tests/e2e/sqs/test_deleted.py", set(), {COMMANDS}, False),
        ("tests/e2e/console/conftest.py", set(), {COMMANDS, "tests/e2e/console"}, False),
        ("docs/internals/build.md", set(), {COMMANDS}, False),
        ("Cargo.lock", {"all()"}, {"tests/e2e"}, True),
    ],
)
def test_a_file_selects_its_tests(path, filters, e2e, simulation):
    selection = affected["select"]([path], CRATES)
    assert selection == affected["Selection"]({"package(=hearth-tests)", *filters}, e2e, simulation)


def test_every_service_has_its_own_tests():
    for service in (ROOT / "services").iterdir():
        paths = affected["service_tests"](f"services/{service.name}", {})
        assert "tests/e2e" not in paths, f"add {service.name} to SERVICE_TESTS in scripts/affected.py"
        assert all((ROOT / path).exists() for path in paths), paths
