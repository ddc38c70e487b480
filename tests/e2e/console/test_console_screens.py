"""Every screen with real data, in both themes, checked by axe."""

import pytest
from playwright.sync_api import expect

from support import console_scene
from support.harness import ROOT, running
from support.sdks import BUILD_SECONDS, run

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster():
    with running() as cluster:
        yield cluster


@pytest.fixture
def audit(visitor):
    """Returns a function that lists the serious findings of the current screen."""
    axe = ROOT / "console/node_modules/axe-core/axe.min.js"
    if not axe.exists():
        run(["npm", "ci"], BUILD_SECONDS, cwd=ROOT / "console")
    visitor.context.add_init_script(path=axe)

    def findings(*texts):
        visitor.shows(*texts)
        visitor.wait_until_loaded()
        expect(visitor.main).not_to_contain_text("could not be loaded")
        found = []
        for theme in ("dark", "light"):
            visitor.use_theme(theme)
            violations = visitor.page.evaluate("axe.run({resultTypes: ['violations']}).then(all => all.violations)")
            serious = [one for one in violations if one["impact"] in ("serious", "critical")]
            found += [
                f"{visitor.page.url} {theme}: {node['failureSummary']} {node['html']}"
                for one in serious
                for node in one["nodes"][:2]
            ]
        return found

    return findings


def test_an_empty_cluster_says_how_to_start(visitor, audit):
    visitor.page.goto(visitor.url)
    findings = audit("Sign in to Hearth")
    visitor.sign_in()
    findings += audit("Welcome to Hearth")
    for section, noun in {
        "invocations": "invocations",
        "functions": "functions",
        "workflows": "workflows",
        "stacks": "stacks",
        "events": "queues",
        "data": "tables",
    }.items():
        visitor.go(f"/ui/{section}")
        findings += audit(f"No {noun}")
    assert not findings, "\n".join(findings)


@pytest.mark.usefixtures("same_month")
def test_each_screen_shows_the_application(visitor, audit, cluster, tmp_path):
    screens = console_scene.build(cluster, tmp_path)
    visitor.sign_in()
    findings = []
    for path, *texts in screens.values():
        visitor.go(path)
        findings += audit(*texts)
    visitor.go(screens["invocation"][0])
    visitor.button("Run again").click()
    findings += audit()
    assert not findings, "\n".join(findings)

    visitor.go("/ui/stacks/album")
    for edge in ("Api triggers Web", "Bucket triggers Uploads", "Uploads triggers Record", "Record uses Table"):
        expect(visitor.page.get_by_role("img", name=edge)).to_be_visible()
