"""The table of suites, and the rules of its runner."""

import re
import runpy
import subprocess
import sys

import pytest

from support.harness import ROOT

runner = runpy.run_path(str(ROOT / "scripts" / "suites.py"))
TABLE = (ROOT / "tests" / "suites.toml").read_text()
TIERS, SUITES = runner["load"](TABLE)


def suite(name, minutes=1, alone=False, run="true", needs=()):
    return runner["Suite"](name, about="", minutes=minutes, alone=alone, needs=needs, run=run)


def test_the_budgets_of_the_release_gate_fit_its_limit():
    gate = TIERS["release"]
    assert gate.build_minutes + runner["planned_minutes"](runner["select"](["release"], SUITES)) <= gate.minutes


def test_the_release_gate_needs_only_a_clone_and_tests_only_the_executable():
    needs = [need for one in runner["select"](["release"], SUITES) for need in one.needs]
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


def test_the_report_has_each_result_and_names_slow_and_skipped_tests(tmp_path):
    (tmp_path / "junit").write_text("""<testsuites><testsuite>
        <testcase classname="a" name="fast" time="1"/>
        <testcase classname="a" name="slow" time="30"/>
        <testcase classname="a" name="long" time="30"><properties><property name="budget_seconds" value="120"/></properties></testcase>
        <testcase classname="a" name="python" time="0"><skipped message="no Terraform"/></testcase>
        <testcase classname="a" name="rust" time="0"><system-err>*** SKIPPED: no KVM ***</system-err></testcase>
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
    assert re.findall(r"^- (.*)", report, re.M) == ["a::slow: 30 s of 20", "a::python: no Terraform", "a::rust: no KVM"]
    assert len((tmp_path / "times.tsv").read_text().splitlines()) == 1 + 5


def test_a_pass_no_longer_counts_after_a_shipped_file_has_changed(tmp_path):
    (tmp_path / "chart").mkdir()
    (tmp_path / "chart/values").write_text("one")
    packaged = suite("packaged", needs=[runner["Need"](inputs=[tmp_path / "chart"])])
    runner["run_suite"](packaged, tmp_path / "results", label=None, has_deadline=False)
    assert runner["has_passed"](packaged, tmp_path / "results")
    (tmp_path / "chart/values").write_text("two")
    assert not runner["has_passed"](packaged, tmp_path / "results")


@pytest.mark.parametrize(("name", "variables"), [("nothing", {}), ("e2e", {"HEARTH": "/none"}), ("apps", {})])
def test_a_wrong_request_fails_before_the_build_with_one_line(name, variables):
    done = subprocess.run([sys.executable, ROOT / "scripts/suites.py", name], env=variables, capture_output=True)
    assert (done.returncode, done.stdout, len(done.stderr.splitlines())) == (1, b"", 1)
