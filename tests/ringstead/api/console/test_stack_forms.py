"""The forms and the graph of a stack in a browser."""

from __future__ import annotations

from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.ringstead.api.console.browser import ODD_NAME, ODD_NAME_SHOWN, Tab
from tests.ringstead.api.console.network_sample import Sample, sample_for_browser
from tests.ringstead.api.console.test_stacks import INNER, OUTER


@pytest.mark.cluster
@pytest.mark.slow
def test_a_stack_is_created_from_uploads_and_updated_in_a_browser(browser, tmp_path: Path) -> None:
    """The template is in UTF-16, an edit withdraws the plan, and odd text stays text."""
    (tmp_path / "web.yaml").write_text(OUTER, "utf-16", newline="\r\n")
    (tmp_path / "inner.yaml").write_text(INNER)
    (tmp_path / "a.txt").write_text("a")
    with sample_for_browser(tmp_path, Sample.tell_hosts) as cluster:
        tab = Tab(browser, cluster)
        tab.sign_in()
        tab.open("/stacks")
        tab.click("Create stack")
        tab.dialog.get_by_label("Template file").set_input_files(tmp_path / "web.yaml")
        tab.dialog.get_by_label("Further files").set_input_files([tmp_path / "inner.yaml", tmp_path / "a.txt"])
        expect(tab.dialog.locator("[name=template]")).to_have_value(OUTER)
        tab.submit(parameters="word = hello\npassword = hunter2")
        tab.sees("inner/note")
        tab.dialog.get_by_label("Name", exact=True).fill("web")
        tab.click("Show plan")
        tab.click("Apply plan")
        tab.click("Update")
        tab.submit(parameters=f"word = {ODD_NAME}")
        tab.sees("1 to update")
        tab.check()
        with tab.page.expect_navigation():
            tab.click("Apply plan")
        tab.sees("updated")
        tab.check()
        tab.page.get_by_role("group", name="Graph of").get_by_role("link", name="inner").click()
        tab.sees("note")
        for path in ("outputs", "parameters"):
            tab.open(f"/stacks/{path}?name=web")
            tab.sees(ODD_NAME_SHOWN)
            assert "hunter2" not in tab.page.content()
        assert not tab.faults
