"""The timeline for restoring a database, in a browser."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import expect

from ringstead.settings.figures import parse_moment
from tests.ringstead.api.console.browser import TIMEOUT_MS, Tab
from tests.ringstead.api.console.database_sample import DAY_S, served_databases
from tests.ringstead.api.console.network_sample import sample_for_browser


@pytest.mark.cluster
@pytest.mark.slow
def test_a_moment_is_chosen_by_pointer_keyboard_or_typing(browser, tmp_path: Path) -> None:
    """The choice survives a live update, and is the one that is restored. Typing needs no script."""
    with sample_for_browser(tmp_path, lambda sample: sample.add_old_instance("shop"), served_databases) as cluster:
        tab = Tab(browser, cluster)
        tab.sign_in()
        tab.open("/databases/backups?name=shop")
        slider, typed = tab.page.get_by_role("slider"), tab.page.get_by_label("Moment in UTC")
        first_s = int(slider.get_attribute("min"))

        def chosen_s() -> float:
            return parse_moment(typed.input_value()) - first_s

        slider.click()
        assert chosen_s() == pytest.approx(2.5 * DAY_S, rel=0.02)
        for key in ("Home", "PageUp", "ArrowRight", "Shift+ArrowLeft"):
            slider.press(key)
        assert chosen_s() == 3600 + 60 - 1
        slider.press("End")
        expect(typed).to_have_value("")
        tab.page.get_by_role("link", name="Full backup").nth(1).click(position={"x": 4, "y": 4})
        assert chosen_s() == pytest.approx(DAY_S, abs=1)
        moment = typed.input_value()
        typed.fill("2001-01-01 12:00")
        tab.sees("before the first restorable moment")
        typed.fill(moment)
        tab.page.evaluate("new Promise((done) => document.addEventListener('refreshed', () => done(), {once: true}))")
        expect(slider).to_have_value(str(int(parse_moment(moment))))
        tab.check()
        typed.press("Enter")
        tab.sees(f"as of {moment} UTC")
        tab.submit(new_name="shop-before")
        tab.sees(f"shop at {moment} UTC")
        assert not tab.faults

        with browser.new_context(java_script_enabled=False, storage_state=tab.page.context.storage_state()) as plain:
            page = plain.new_page()
            page.goto(f"{tab.url}/databases/backups?name=shop", timeout=TIMEOUT_MS)
            page.get_by_label("Moment in UTC").fill(moment)
            page.keyboard.press("Enter")
            expect(page.get_by_role("slider")).to_have_value(str(int(parse_moment(moment))))
