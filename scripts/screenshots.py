"""Takes a screenshot of every screen of the console in both themes, on a real cluster, and updates the README's.

After `make runtimes`: scripts/as-root .venv/bin/python scripts/screenshots.py
"""

import pathlib
import sys

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tests"))

from support import console_scene, harness  # noqa: E402
from support.browser import Console, chromium  # noqa: E402
from support.principals import create_user  # noqa: E402

OUT = ROOT / "target" / "screenshots"
# The screens in the documentation, each with the element below which its picture ends.
PUBLISHED = {"invocation": "[aria-label='Where the time went']", "invocations": "tbody tr:nth-child(10)"}


def capture(console, name, *texts):
    console.shows(*texts)
    console.wait_until_loaded()
    for theme in ("dark", "light"):
        console.use_theme(theme)
        console.page.screenshot(path=OUT / f"{name}-{theme}.png", full_page=True)
    if name in PUBLISHED:
        last, viewport = console.page.locator(PUBLISHED[name]).bounding_box(), console.page.viewport_size
        console.page.set_viewport_size(viewport | {"height": int(last["y"] + last["height"]) + 12})
        console.page.screenshot(path=ROOT / "docs" / "start" / f"console-{name}.png")
        console.page.set_viewport_size(viewport)


def main():
    with harness.running() as cluster, chromium() as browser:
        with Console(browser, cluster) as console:
            console.page.goto(f"{console.url}/ui/functions")
            capture(console, "sign-in", "Sign in to Hearth")
            key = create_user(cluster).credentials
            console.enter_key(key["AccessKeyId"], key["SecretAccessKey"])
            capture(console, "denied", "You do not have access")
            console.sign_in()
            capture(console, "first-steps", "Welcome to Hearth")
        screens = console_scene.build(cluster, cluster.data_dir, traffic_seconds=30)
        with Console(browser, cluster, device_scale_factor=1.5) as console:
            console.sign_in()
            for name, (path, *texts) in screens.items():
                console.go(path)
                capture(console, name, *texts)
    print(OUT)


if __name__ == "__main__":
    main()
