"""The network diagram in a browser."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

from tests.ringstead.api.console.browser import ODD_NAME, Tab
from tests.ringstead.api.console.network_sample import Sample, sample_for_browser

pytestmark = [pytest.mark.cluster, pytest.mark.slow]


async def fill(sample: Sample) -> None:
    await sample.add_site()
    await sample.add_server("odd", "lan", shown=ODD_NAME)
    await sample.tell_hosts()


def test_the_diagram_is_accessible_and_leads_to_a_trace(browser, tmp_path):
    """An odd name runs no script, the picture follows a change without a reload, and a phone gets the list."""
    with sample_for_browser(tmp_path, fill) as cluster:
        tab = Tab(browser, cluster)
        tab.sign_in()
        tab.page.emulate_media(color_scheme="dark")
        tab.open("/networks/diagram")
        picture = tab.page.get_by_role("group", name="Diagram of the project's networks")
        tab.click("Create network")
        tab.submit()
        expect(picture.get_by_role("link", name="network-1")).to_be_visible()
        tab.check()
        tab.page.set_viewport_size({"width": 390, "height": 844})
        expect(picture).to_be_hidden()
        assert not tab.layout_faults()
        tab.page.set_viewport_size({"width": 1280, "height": 800})
        picture.get_by_role("link", name="web-1").click()
        tab.page.get_by_role("link", name="Trace a connection").click()
        tab.page.get_by_label("To", exact=True).fill("10.0.0.4:80")
        tab.click("Trace")
        tab.sees("The connection passes")
        tab.sees("1. server web-1")
        tab.check()
        tab.page.close()
        assert tab.faults == []
