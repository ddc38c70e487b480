"""Runs the suites of tests/suites.toml. `make test` calls it through scripts/test, which has checked the machine.

Usage: suites.py [--prepare] NAME...

A name is a suite, a tier, or `list`. The run builds Hearth once, unless HEARTH names an executable, and installs what
the suites need meanwhile. With --prepare it stops there. The results go to target/test-results/."""

import concurrent.futures
import dataclasses
import hashlib
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
from xml.etree import ElementTree

ROOT = pathlib.Path(__file__).resolve().parents[1]
# The number of suites that run side by side, of those that need not run alone.
LANES = 2
# In a tier, a test runner that takes this many times its suite's budget is interrupted, because it hangs.
DEADLINE_FACTOR = 4
# The exit status of `unavailable` in scripts/lib.sh.
UNAVAILABLE = 77
# The variables that select or scale tests. A pass counts only for the values that they had.
TEST_VARIABLES = re.compile(
    r"(HEARTH|CHAOS)_\w+|PYTEST_ADDOPTS|SLEEP_SECONDS|ENDURANCE_MINUTES|EVENTS|EXECUTIONS|CASES|ONLY_RUNTIMES|DIST_DIR|VALUES"
)


@dataclasses.dataclass(frozen=True)
class Need:
    requires: list[str] = ()
    packages: list[str] = ()
    tools: list[str] = ()
    setup: str = ""
    runtimes: list[str] = ()
    inputs: list[str] = ()
    outputs: list[str] = ()
    sources: bool = False


@dataclasses.dataclass(frozen=True)
class Suite:
    name: str
    about: str
    minutes: int
    alone: bool
    needs: list[Need]
    run: str
    tiers: list[str] = ()
    test_seconds: int = 20


@dataclasses.dataclass(frozen=True)
class Tier:
    about: str
    # Cargo's profile for the executable.
    profile: str = "debug"
    build_minutes: int = 0
    # The limit for the build and the budgets of all suites together.
    minutes: int | None = None


@dataclasses.dataclass
class TestResult:
    name: str
    seconds: float
    budget_seconds: float
    skip_reason: str | None
    # The first line of the message, if the test failed.
    failure: str | None


@dataclasses.dataclass
class SuiteResult:
    # "passed", "FAILED", "not run", or "outdated" for a pass whose inputs or outputs have changed.
    status: str
    seconds: int
    # The commit of the tests. A tier that resumes may have results of several.
    commit: str
    # The digests of what the suite has tested, and of the files that it has written.
    inputs: str = ""
    outputs: str = ""


def load(text):
    """Returns the tiers and the suites of the table, each by name. An unknown key or name is an error."""
    table = tomllib.loads(text)
    tiers = {name: Tier(**tier) for name, tier in table["tiers"].items()}
    needs = {name: Need(**need) for name, need in table["needs"].items()}
    suites = {}
    for name, suite in table["suites"].items():
        suites[name] = Suite(name=name, **suite | {"needs": [needs[need] for need in suite["needs"]]})
        if name in tiers or not set(suites[name].tiers) <= tiers.keys():
            raise ValueError(f"the suite {name} has the name of a tier, or is in an unknown one")
    return tiers, suites


def select(names, suites):
    return [suite for suite in suites.values() if suite.name in names or set(suite.tiers) & set(names)]


def schedule(suites):
    """Returns the suites that run one after the other, and then those that share the machine, the longest first."""
    shared = sorted((suite for suite in suites if not suite.alone), key=lambda suite: -suite.minutes)
    return [suite for suite in suites if suite.alone], shared


def planned_minutes(suites):
    """Returns the time that the suites take if each uses its whole budget."""
    alone, shared = schedule(suites)
    lanes = [0] * LANES
    for suite in shared:
        lanes[lanes.index(min(lanes))] += suite.minutes
    return sum(suite.minutes for suite in alone) + max(lanes)


def needed(suites, field):
    """Returns the values of a list in the suites' needs, each once."""
    return list(dict.fromkeys(value for suite in suites for need in suite.needs for value in getattr(need, field)))


def deferred_runtimes(suites):
    """Returns the runtimes that can be installed while the suites that run alone, which come first, leave the CPUs idle."""
    alone, shared = schedule(suites)
    return [name for name in needed(shared, "runtimes") if alone and name not in needed(alone, "runtimes")]


def tests_in(junit, budget_seconds):
    """Returns the tests of a JUnit report of pytest or cargo-nextest."""
    tests = []
    for case in ElementTree.fromstring(junit).iter("testcase"):
        # tests/conftest.py gives long tests a budget of their own.
        own = [float(one.get("value")) for one in case.iterfind("properties/property[@name='budget_seconds']")]
        # A Rust test prints "SKIPPED: reason" for each part that needs an optional feature of the host.
        printed = [line.split("SKIPPED: ")[1] for line in "".join(case.itertext()).splitlines() if "SKIPPED: " in line]
        reasons = [one.get("message") for one in case.iterfind("skipped")] or [one.strip(" *") for one in printed]
        name, seconds = f"{case.get('classname')}::{case.get('name')}", float(case.get("time", 0))
        errors = [one.get("message") or one.tag for one in case if one.tag in ("failure", "error")]
        failure = errors[0].splitlines()[0][:200] if errors else None
        tests.append(TestResult(name, seconds, max([budget_seconds, *own]), "; ".join(reasons) or None, failure))
    return tests


def listing(tiers, suites):
    lines = []
    for name, tier in [*tiers.items(), (None, None)]:
        members = [suite for suite in suites.values() if name in suite.tiers or not (name or suite.tiers)]
        total = tier and tier.build_minutes + planned_minutes(members)
        lines.append(f"\nSUITE={name} ({total} minutes): {tier.about}" if tier else "\nIn no tier:")
        for suite in members:
            lines.append(f"  {suite.name:17}{suite.minutes:4} min  {'alone' if suite.alone else '':6} {suite.about}")
    return "\n".join(lines).strip()


output_lock = threading.Lock()


def shell(commands, label=None, log=os.devnull, **variables):
    """Runs bash commands and returns their exit status. Their output goes to `log`, and after `label` to the terminal."""
    script = f"set -euo pipefail\n. scripts/lib.sh\n. scripts/suite-lib.sh\n{commands}"
    (ROOT / "target/tmp").mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="test-", dir=ROOT / "target/tmp") as scratch, open(log, "wb") as file:
        env = os.environ | {"SCRATCH": scratch, "PYTHONUNBUFFERED": "1"} | variables
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(["bash", "-c", script], cwd=ROOT, env=env, **pipes) as process:
            # Without a label there is no other output, so an incomplete line, such as pytest's dots, is shown at once.
            for text in iter(process.stdout.readline if label else process.stdout.read1, b""):
                file.write(text)
                with output_lock:
                    sys.stdout.buffer.write(f"[{label}] ".encode() + text if label else text)
                    sys.stdout.flush()
        return process.returncode


def missing_requirements(suite):
    is_present = lambda name: os.environ.get(name[1:]) if name.startswith("$") else shutil.which(name)
    return [name for name in needed([suite], "requires") if not is_present(name)]


def install_commands(suites):
    """Returns the commands that install what the suites need, apart from what Hearth installs itself."""
    setups = dict.fromkeys(need.setup for suite in suites for need in suite.needs)
    tools = [f"scripts/tool {tool} --install" for tool in needed(suites, "tools")]
    return "\n".join([shlex.join(["scripts/setup", *needed(suites, "packages")]), *tools, *setups])


def prepare(suites, profile, deferred):
    """Builds Hearth and installs what the suites need, except the `deferred` runtimes. Sets HEARTH for all later commands."""
    is_given = bool(os.environ.get("HEARTH"))
    os.environ["HEARTH"] = os.path.abspath(os.environ.get("HEARTH") or f"target/{profile}/hearth")
    runtimes = [name for name in needed(suites, "runtimes") if name not in deferred]

    # Installations mostly wait for downloads, so they overlap the build. One thread keeps them in order.
    with concurrent.futures.ThreadPoolExecutor(1) as installer:
        steps = [installer.submit(shell, install_commands(suites), "setup")]
        if not is_given and shell(f"build {profile}", "build"):
            sys.exit("The build failed.")
        if runtimes:
            steps.append(installer.submit(shell, shlex.join(["install_runtimes", *runtimes]), "setup"))
        if any(need.sources for suite in suites for need in suite.needs) and shell("build_tests", "build"):
            sys.exit("The build failed.")
    if any(step.result() for step in steps):
        sys.exit("Something that the tests need could not be installed: see the lines with [setup].")


def install_when_idle(runtimes, log):
    """Installs runtimes with the CPU time that the tests leave. Returns the exit status."""
    install = f"{shlex.join(['install_runtimes', *runtimes])} &>{shlex.quote(str(log))}"
    return shell(f"chrt --idle --pid 0 $$\n{install}") if runtimes else 0


def file_digest(path):
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def tree_digest(paths, *values):
    """Returns one digest of these files and folders, and of more values."""
    files = sorted(file for path in paths for file in [ROOT / path, *(ROOT / path).rglob("*")] if file.is_file())
    return hashlib.sha256(repr([values, [(str(file), file_digest(file)) for file in files]]).encode()).hexdigest()


def test_variables():
    """Returns those of TEST_VARIABLES that are set. A value may be a secret, such as HEARTH_MASTER_KEY."""
    return {name: value for name, value in sorted(os.environ.items()) if TEST_VARIABLES.fullmatch(name)}


def inputs_digest(suite):
    """Returns a digest of the suite's commands and variables, of the executables, and of the files that ship with them."""
    executables = [file_digest(path) for name in ("HEARTH", "HEARTH_OLD") if (path := os.environ.get(name))]
    return tree_digest(needed([suite], "inputs"), suite.run, test_variables(), executables)


def outputs_digest(suite):
    return tree_digest(needed([suite], "outputs"))


def current_result(suite, folder):
    """Returns the result in `folder`. A pass is outdated unless its inputs and outputs are as they were."""
    file = folder / "result.json"
    result = SuiteResult(**json.loads(file.read_text())) if file.exists() else SuiteResult("not run", 0, "")
    if result.status == "passed" and (result.inputs, result.outputs) != (inputs_digest(suite), outputs_digest(suite)):
        result.status = "outdated"
    return result


def has_passed(suite, folder):
    return current_result(suite, folder).status == "passed"


def reported_tests(suite, folder):
    return [test for junit in folder.glob("*.xml") for test in tests_in(junit.read_bytes(), suite.test_seconds)]


def run_suite(suite, folder, label, has_deadline):
    """Runs a suite, and stores its result in `folder`."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    start, inputs = time.monotonic(), inputs_digest(suite)
    commands = suite.run
    if missing := missing_requirements(suite):
        commands = shlex.join(["unavailable", f"This suite needs {' and '.join(missing)}."])

    print(f"== {suite.name}: {suite.about} (budget: {suite.minutes} minutes)", flush=True)
    code = shell(
        commands,
        label,
        folder / "log",
        RESULTS=str(folder),
        RUNTIMES_NEEDED=" ".join(needed([suite], "runtimes")),
        DEADLINE_MINUTES=str(suite.minutes * DEADLINE_FACTOR if has_deadline else 0),
    )

    status = {0: "passed", UNAVAILABLE: "not run"}.get(code, "FAILED")
    tests = reported_tests(suite, folder)
    if status == "passed" and tests and all(test.skip_reason for test in tests):
        status = "not run"
    if status == "passed" and inputs != inputs_digest(suite):
        status = "outdated"
    commit = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True).stdout.strip()
    result = SuiteResult(status, round(time.monotonic() - start), commit, inputs, outputs_digest(suite))
    (folder / "result.json").write_text(json.dumps(dataclasses.asdict(result)))


def report(suites, folder, heading):
    """Writes results.md and times.tsv, and returns the text of the first."""
    rows = ["| suite | result | tests | minutes | budget | commit of the tests |", "|---|---|---|---|---|---|"]
    times, over_budget, skipped, failed = [], [], [], []
    for suite in suites:
        own = folder / suite.name
        result, tests = current_result(suite, own), reported_tests(suite, own)
        minutes = result.seconds / 60
        rows.append(
            f"| {suite.name} | {result.status} | {len(tests) or ''} | {minutes:.1f} | {suite.minutes} | {result.commit} |"
        )

        if minutes > suite.minutes:
            over_budget.append(f"the suite {suite.name}: {minutes:.1f} minutes of {suite.minutes}")
        for test in sorted(tests, key=lambda test: -test.seconds):
            times.append(f"{test.seconds:.2f}\t{test.budget_seconds:.0f}\t{suite.name}\t{test.name}\n")
            if test.seconds > test.budget_seconds:
                over_budget.append(f"{test.name}: {test.seconds:.0f} s of {test.budget_seconds:.0f}")
        failed += [f"{test.name}: {test.failure}" for test in tests if test.failure]
        skipped += [f"{test.name}: {test.skip_reason}" for test in tests if test.skip_reason]
        if (own / "skipped").exists():
            skipped += [f"{suite.name}: {line}" for line in (own / "skipped").read_text().splitlines()]

    items = lambda lines: [f"- {line}" for line in lines] or ["- nothing"]
    lines = [heading, "", *rows, "", "Above the time budget:", *items(over_budget), "", "Skipped:", *items(skipped), ""]
    # Failures come last, because the end of the output is what people and CI services show.
    if failed:
        lines += ["Failed:", *items(failed), ""]
    (folder / "times.tsv").write_text("seconds\tbudget\tsuite\ttest\n" + "".join(times))
    (folder / "results.md").write_text("\n".join(lines))
    return "\n".join(lines)


def run(suites, name, tier, start, deferred):
    """Runs the suites, and returns whether all passed.

    `tier` is None for suites that were named one by one. `start` is the monotonic time before the build.
    `deferred` are the runtimes that `prepare` has left out."""
    digest = file_digest(os.environ["HEARTH"])
    preparation_minutes = (time.monotonic() - start) / 60

    # The long tiers keep the results of each executable, so that a second run repeats only what has not passed.
    resumes = tier is not None and tier.profile == "dist"
    folder = ROOT / "target/test-results" / (f"{name}-{digest[:12]}" if resumes else name)
    if not resumes:
        shutil.rmtree(folder, ignore_errors=True)

    alone, shared = schedule([suite for suite in suites if not has_passed(suite, folder / suite.name)])
    folder.mkdir(parents=True, exist_ok=True)
    with concurrent.futures.ThreadPoolExecutor(1) as installer:
        log = folder.relative_to(ROOT) / "runtimes.log"
        installation = installer.submit(install_when_idle, deferred, log)
        for suite in alone:
            run_suite(suite, folder / suite.name, None, tier is not None)
        if deferred:
            print(f"== Installing the remaining runtimes. The progress is in {log}", flush=True)
    if installation.result():
        sys.exit(f"A runtime could not be installed: see {log}.")

    pool = concurrent.futures.ThreadPoolExecutor(LANES)
    try:
        label = lambda suite: suite.name if len(shared) > 1 else None
        list(pool.map(lambda suite: run_suite(suite, folder / suite.name, label(suite), tier is not None), shared))
    finally:
        pool.shutdown(cancel_futures=True)

    heading = (
        f"Executable: {os.path.relpath(os.environ['HEARTH'])}, SHA-256 {digest}\n"
        f"Variables that affect tests: {', '.join(test_variables()) or 'none'}\n"
        f"This run took {(time.monotonic() - start) / 60:.1f} minutes, of which {preparation_minutes:.1f} built and installed."
    )
    print(f"\n{report(suites, folder, heading)}\nThe logs and the time of each test are in {folder.relative_to(ROOT)}.")
    return all(has_passed(suite, folder / suite.name) for suite in suites)


def main(arguments):
    os.chdir(ROOT)
    tiers, suites = load((ROOT / "tests/suites.toml").read_text())
    names = [name for name in arguments if name != "--prepare"] or ["default"]
    if names == ["list"]:
        return print(listing(tiers, suites))
    if unknown := [name for name in names if name not in tiers | suites]:
        sys.exit(f"Unknown SUITE={unknown[0]}. `make test SUITE=list` shows all suites.")
    if os.environ.get("PROFILE", "debug") not in ("debug", "release", "dist"):
        sys.exit("PROFILE must be debug, release or dist.")
    if len(names) > 1 and (optimised := [name for name in names if name in tiers and tiers[name].profile != "debug"]):
        sys.exit(f"SUITE={optimised[0]} keeps its own results and builds its own executable, so run it alone.")
    for variable in ("HEARTH", "HEARTH_OLD"):
        if (given := os.environ.get(variable)) and not (os.path.isfile(given) and os.access(given, os.X_OK)):
            sys.exit(f"{variable}={given} is not an executable file.")

    selected = select(names, suites)
    # A tier reports a suite that cannot run, and fails at its end. The other suites are still worth their results.
    for suite in selected:
        if suite.name in names and (missing := missing_requirements(suite)):
            sys.exit(f"SUITE={suite.name} needs {' and '.join(missing)}: {suite.about}.")

    name = "+".join(names)
    tier = tiers.get(name)
    start = time.monotonic()
    profile = os.environ.get("PROFILE") or (tier.profile if tier else "debug")
    runnable = [suite for suite in selected if not missing_requirements(suite)]
    deferred = [] if "--prepare" in arguments else deferred_runtimes(runnable)
    prepare(runnable, profile, deferred)
    if "--prepare" not in arguments and not run(selected, name, tier, start, deferred):
        sys.exit(1)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except KeyboardInterrupt:
        sys.exit(130)
