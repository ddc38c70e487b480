"""The table of suites, and the rules of its runner."""

import dataclasses
import re
import runpy
import subprocess
import sys

import pytest

from support.harness import ROOT

runner = runpy.run_path(str(ROOT / "scripts" / "suites.py"))
TABLE = (ROOT / "tests" / "suites.toml").read_text()
TIERS, SUITES = runner["load"](TABLE)


@pytest.fixture(autouse=True)
def executable(tmp_path, monkeypatch):
    """The runner only hashes this file."""
    (tmp_path / "hearth").write_text("one")
    monkeypatch.setenv("HEARTH", str(tmp_path / "hearth"))
    return tmp_path / "hearth"


def suite(name, minutes=1, alone=False, run="true", needs=()):
    return runner["Suite"](name, about="", minutes=minutes, alone=alone, needs=needs, run=run)


def test_the_budgets_of_the_release_gate_fit_its_limit():
    gate = TIERS["release"]
    assert gate.build_minutes + runner["planned_minutes"](runner["select"](["release"], SUITES)) <= gate.minutes


@pytest.mark.parametrize("tier", ["release", "weekly"])
def test_a_long_tier_needs_only_a_clone_and_tests_only_the_executable(tier):
    needs = [need for one in runner["select"]([tier], SUITES) for need in one.needs]
    assert not any(need.sources for need in needs)
    assert {name for need in needs for name in need.requires} <= {"micromamba"}


def test_suites_that_need_not_run_alone_share_two_lanes():
    suites = [suite("a", 3), suite("b", 10, alone=True), suite("c", 4), suite("d", 6)]
    assert runner["planned_minutes"](suites) == 10 + 7


def test_only_the_runtimes_of_later_suites_are_installed_during_the_first():
    first = suite("a", alone=True, needs=[runner["Need"](runtimes=["python"])])
    later = suite("b", needs=[runner["Need"](runtimes=["python", "java"])])
    assert runner["deferred_runtimes"]([later, first]) == ["java"]
    assert runner["deferred_runtimes"]([later]) == []


@pytest.mark.parametrize("wrong", ['tiers = ["relaese"]', 'tier = ["release"]'])
def test_a_misspelt_tier_does_not_leave_a_suite_out(wrong):
    with pytest.raises((TypeError, ValueError)):
        runner["load"](TABLE.replace('tiers = ["release"]', wrong, 1))


def test_each_suite_that_a_file_names_exists():
    found = subprocess.run(["git", "grep", "-Io", "SUITE=[a-z][a-z0-9-]*"], cwd=ROOT, capture_output=True, text=True)
    known = TIERS.keys() | SUITES.keys() | {"list", "name"}
    assert "SUITE=release" in found.stdout, found.stderr
    assert [line for line in found.stdout.splitlines() if line.partition("=")[2] not in known] == []


def test_the_report_has_each_result_and_names_slow_skipped_and_failed_tests(tmp_path):
    (tmp_path / "junit").write_text("""<testsuites><testsuite>
        <testcase classname="a" name="fast" time="1"/>
        <testcase classname="a" name="slow" time="30"/>
        <testcase classname="a" name="long" time="30"><properties><property name="budget_seconds" value="120"/></properties></testcase>
        <testcase classname="a" name="python" time="0"><skipped message="no Terraform"/></testcase>
        <testcase classname="a" name="rust" time="0"><system-err>*** SKIPPED: no KVM ***</system-err></testcase>
        <testcase classname="a" name="wrong" time="0"><failure message="assert 1 == 2&#10;details"/></testcase>
        </testsuite></testsuites>""")
    suites = [
        suite("good", run=f"cp {tmp_path}/junit $RESULTS/one.xml"),
        suite("bad", run="false\ntrue"),
        suite("absent", needs=[runner["Need"](requires=["$NO_SUCH_VARIABLE"])]),
    ]
    for one in suites:
        runner["run_suite"](one, tmp_path / one.name, label=None, has_deadline=False)
    report = runner["report"](suites, tmp_path, "")

    rows = re.findall(r"^\| (\w+) \| ([\w ]+) \|", report, re.M)[1:]
    assert rows == [("good", "passed"), ("bad", "FAILED"), ("absent", "not run")]
    named = ["a::slow: 30 s of 20", "a::python: no Terraform", "a::rust: no KVM", "a::wrong: assert 1 == 2"]
    assert re.findall(r"^- (.*)", report, re.M) == named
    assert len((tmp_path / "times.tsv").read_text().splitlines()) == 1 + 6


def status_after_run(one, folder):
    runner["run_suite"](one, folder, label=None, has_deadline=False)
    return runner["current_result"](one, folder).status


@pytest.mark.parametrize("changed", ["hearth", "old", "chart/values", "package", "PYTEST_ADDOPTS", "commands"])
def test_a_pass_is_outdated_after_a_change_of_what_it_tested_or_wrote(tmp_path, monkeypatch, changed):
    (tmp_path / "chart").mkdir()
    for file in ("old", "chart/values"):
        (tmp_path / file).write_text("one")
    monkeypatch.setenv("HEARTH_OLD", str(tmp_path / "old"))
    monkeypatch.setenv("PYTEST_ADDOPTS", "-k some")
    need = runner["Need"](inputs=[tmp_path / "chart"], outputs=[tmp_path / "package"])
    packaged = suite("packaged", run=f"echo one >{tmp_path}/package", needs=[need])
    assert status_after_run(packaged, tmp_path / "results") == "passed"

    if changed == "commands":
        packaged = dataclasses.replace(packaged, run="false")
    elif changed.isupper():
        monkeypatch.delenv(changed)
    else:
        (tmp_path / changed).write_text("two")
    assert runner["current_result"](packaged, tmp_path / "results").status == "outdated"


def test_a_suite_during_which_the_executable_changed_has_tested_neither(tmp_path, executable):
    replacing = suite("replacing", run="echo two >$HEARTH")
    assert status_after_run(replacing, tmp_path / "results") == "outdated"
    executable.write_text("one")
    assert not runner["has_passed"](replacing, tmp_path / "results")


def test_a_suite_that_skipped_every_test_has_not_run(tmp_path):
    junit = '<testsuite><testcase name="a"><skipped message="no Terraform"/></testcase></testsuite>'
    assert status_after_run(suite("skipping", run=f"echo '{junit}' >$RESULTS/a.xml"), tmp_path / "results") == "not run"


@pytest.mark.parametrize(
    ("names", "variables"),
    [
        (["nothing"], {}),
        (["e2e"], {"HEARTH": "/none"}),
        (["upgrade"], {"HEARTH_OLD": "/none"}),
        (["apps"], {}),
        (["release", "weekly"], {}),
    ],
)
def test_a_wrong_request_fails_before_the_build_with_one_line(names, variables):
    done = subprocess.run([sys.executable, ROOT / "scripts/suites.py", *names], env=variables, capture_output=True)
    assert (done.returncode, done.stdout, len(done.stderr.splitlines())) == (1, b"", 1)
