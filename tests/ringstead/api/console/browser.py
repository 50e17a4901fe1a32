"""The system's Chromium, driven by Playwright, and the checks that every page must pass."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

from axe_playwright_python.sync_playwright import Axe
from playwright.sync_api import Browser, Locator, Page, expect, sync_playwright

from tests.support.cluster import TestCluster

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser")
TIMEOUT_MS = 180_000
ODD_NAME = "<img src=x onerror=alert(1)> \"'&amp; Zürich 東京 \u202egpj.exe"
ODD_NAME_SHOWN = ODD_NAME.replace("\u202e", "[U+202E]")
_FLAGS = (
    "--disable-gpu",
    "--disable-quic",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)
_LAYOUT_FAULTS = """
() => {
  const faults = [], name = (e) => `<${e.localName} class="${e.className}"> ${e.textContent.trim().slice(0, 40)}`;
  const laidOut = (e) => e instanceof HTMLElement && e.checkVisibility() && !e.matches(".unseen, .selection, dialog footer")
    && getComputedStyle(e).display !== "inline";
  if (document.documentElement.scrollWidth > innerWidth) faults.push("the page scrolls sideways");
  for (const e of [...document.querySelectorAll("main, main *, dialog, dialog *")].filter(laidOut)) {
    if (e.scrollWidth > e.clientWidth + 1 && !e.matches("input, select, textarea, pre, td.more, td.select, .clipped"))
      faults.push(`cut off: ${name(e)}`);
    const boxes = [...e.children].filter((c) => laidOut(c) && getComputedStyle(c).position !== "absolute")
      .map((c) => c.getBoundingClientRect());
    const overlap = (a, b) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1
      && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 1;
    if (boxes.some((a, i) => boxes.slice(0, i).some((b) => overlap(a, b)))) faults.push(`overlap in ${name(e)}`);
  }
  return faults;
}
"""


@contextmanager
def chromium() -> Iterator[Browser]:
    """A browser that reaches this machine only."""
    expect.set_options(timeout=TIMEOUT_MS)
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=CHROMIUM, args=_FLAGS, timeout=TIMEOUT_MS) as browser,
    ):
        yield browser


class Tab:
    """One visitor. `faults` collects errors of scripts, violations of the content security policy and alerts."""

    def __init__(self, browser: Browser, cluster: TestCluster) -> None:
        self.cluster = cluster
        self.url = cluster.api_url.replace("127.0.0.1", "localhost") + "/console"
        self.page: Page = browser.new_page(
            viewport={"width": 1280, "height": 800}, locale="en-GB", timezone_id="UTC", ignore_https_errors=True
        )
        self.page.set_default_timeout(TIMEOUT_MS)
        self.faults: list[str] = []
        self.page.on("pageerror", lambda error: self.faults.append(str(error)))
        self.page.on("console", lambda said: "Content Security" in said.text and self.faults.append(said.text))
        self.page.on("dialog", lambda dialog: self._accept(dialog))

    def _accept(self, dialog) -> None:
        if dialog.type != "beforeunload":
            self.faults.append(f"{dialog.type}: {dialog.message}")
        dialog.accept()

    @property
    def dialog(self) -> Locator:
        return self.page.get_by_role("dialog")

    def open(self, path: str) -> None:
        self.page.goto(self.url + path)

    def enter_password(self, user: str, password: str) -> None:
        self.open("/sign-in")
        self.page.get_by_label("User").fill(user)
        self.page.get_by_label("Password").fill(password)
        self.page.keyboard.press("Enter")

    def sign_in(self, user: str = "", password: str = "") -> None:
        """By default as the cluster's first user."""
        self.enter_password(user or self.cluster.credentials["ST_USER"], password or self.cluster.credentials["ST_KEY"])
        self.page.wait_for_url(self.url + "/")

    def click(self, label: str, row: str = "") -> None:
        """A button of the page, or of the menu of the row with that name."""
        self.page.wait_for_load_state()  # after a link, the page shows its buttons before their script has run
        if row:
            self.page.get_by_role("button", name=f"Actions for {row}", exact=True).click()
        self.page.get_by_role("button", name=label, exact=True).first.click()

    def submit(self, **values: str | bool) -> None:
        """Fill the open form's fields, by their names, and send it."""
        for name, value in values.items():
            field = self.dialog.locator(f"[name={name}]")
            if isinstance(value, bool):
                field.set_checked(value)
            elif field.evaluate("field => field.localName") == "select":
                field.select_option(value)
            else:
                field.fill(value)
        self.dialog.locator("[type=submit]").click()

    def sees(self, text: str) -> None:
        """Wait until the page or its dialog shows this. Toasts don't count: they go away."""
        expect(self.page.locator("main, dialog").get_by_text(text).filter(visible=True).first).to_be_visible()

    def accessibility_faults(self) -> list[str]:
        """What axe-core finds."""
        found = Axe().run(self.page, options={"resultTypes": ["violations"], "preload": False}).response["violations"]
        return [f"{rule['id']}: {node['html'][:200]}" for rule in found for node in rule["nodes"]]

    def layout_faults(self) -> list[str]:
        """What is cut off or overlaps."""
        return self.page.evaluate(_LAYOUT_FAULTS)

    def check(self) -> None:
        """The page as it is now is accessible and well laid out."""
        faults = self.accessibility_faults() + self.layout_faults()
        assert not faults, (self.page.url, faults)
