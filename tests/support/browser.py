"""Drives the console in the Chromium on PATH."""

import contextlib
import shutil

from playwright.sync_api import expect, sync_playwright

# Browsers treat loopback as secure. Under this name the console runs as on plain HTTP, without `crypto.subtle`.
HOST = "console.test"
TIMEOUT_MS = 30_000

expect.set_options(timeout=TIMEOUT_MS)


@contextlib.contextmanager
def chromium(address="127.0.0.1"):
    executable = shutil.which("chromium") or shutil.which("chromium-browser")
    assert executable, "Chromium is not on PATH: run `scripts/setup chromium`"
    # No other name resolves, so the console has to work without the internet.
    resolver = f"--host-resolver-rules=MAP {HOST} 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE {address}"
    flags = [resolver, "--no-proxy-server", "--disable-gpu", "--disable-lcd-text", "--font-render-hinting=none"]
    with sync_playwright() as playwright, playwright.chromium.launch(executable_path=executable, args=flags) as browser:
        yield browser


class Console:
    """A tab in a new browser profile. On exit it fails if a script threw, opened an alert or violated the CSP."""

    def __init__(self, browser, cluster, **options):
        self.cluster = cluster
        self.url = cluster.console_url().replace("127.0.0.1", HOST).rstrip("/")
        self.context = browser.new_context(viewport={"width": 1440, "height": 900}, reduced_motion="reduce", **options)
        self.context.set_default_timeout(TIMEOUT_MS)
        self.page = self.context.new_page()
        self.main = self.page.get_by_role("main")
        self.dialog = self.page.get_by_role("dialog")
        self.problems = []
        self.page.on("pageerror", lambda error: self.problems.append(error.stack))
        self.page.on("console", lambda line: "Content Security Policy" in line.text and self.problems.append(line.text))
        self.page.on("dialog", self.on_dialog)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.context.close()
        assert not self.problems

    def on_dialog(self, dialog):
        if dialog.type != "beforeunload":
            self.problems.append(f"{dialog.type}: {dialog.message}")
        dialog.accept()

    def sign_in(self):
        self.page.goto(self.cluster.console_link().replace("127.0.0.1", HOST))
        expect(self.button("Sign out")).to_be_visible()

    def enter_key(self, key_id, secret):
        self.page.get_by_label("Access key ID").fill(key_id)
        self.page.get_by_label("Secret access key").fill(secret)
        self.page.keyboard.press("Enter")

    def go(self, path):
        """Navigates within the loaded application, as a link does."""
        self.page.evaluate("path => history.pushState(null, '', path)", path)

    def use_theme(self, theme):
        self.page.emulate_media(color_scheme=theme)
        self.page.locator("html.dark" if theme == "dark" else "html:not(.dark)").wait_for()

    def shows(self, *texts):
        for text in texts:
            expect(self.main).to_contain_text(text)

    def wait_until_loaded(self):
        expect(self.page.locator("[aria-busy=true]")).to_have_count(0)

    def button(self, name, within=None):
        return (within or self.page).get_by_role("button", name=name, exact=True)

    def link(self, name):
        return self.main.get_by_role("link", name=name)

    def panel(self, title):
        return self.page.get_by_role("region", name=title, exact=True)

    def rows(self, table):
        return self.page.get_by_role("table", name=table, exact=True).locator("tbody tr")

    def open_tab(self, name):
        self.page.get_by_role("tab", name=name, exact=True).click()

    def confirm(self, name):
        self.button(name, self.dialog).click()
        expect(self.dialog).to_be_hidden()

    def choose(self, label, option):
        self.page.get_by_role("button", name=label).and_(self.page.locator("[aria-haspopup]")).click()
        self.page.get_by_role("option", name=option, exact=True).click()

    def write(self, editor, text):
        self.page.get_by_role("textbox", name=editor).press("Control+a")
        self.page.keyboard.insert_text(text)
