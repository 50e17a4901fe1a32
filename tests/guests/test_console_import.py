"""Importing and cloning a server in Chromium, on real libvirt hosts."""

from __future__ import annotations

import os
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from bench.exports import Content, descriptor, item, vma, write_manifest, write_vmdk
from scheduler.formats.zstd import zstd
from tests.ringstead.api.console.browser import CHROMIUM, Tab, chromium
from tests.support.cluster import GuestCluster
from tests.support.guest import idle_disk
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

needs_chromium = pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, needs_chromium, full_size_only]

MAC = "00:50:56:00:00:07"
SETTINGS = "name: shop\nmemory: 64\nvirtio0: local:vm-1-disk-0\nusb0: host=1-2\n"


@pytest.fixture(scope="module")
def tab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tab]:
    with GuestCluster(tmp_path_factory.mktemp("import") / "data", api=True) as cluster, chromium() as browser:
        (opened := Tab(browser, cluster)).sign_in()
        yield opened
        assert opened.faults == []


def choose(tab: Tab, *files: Path) -> None:
    """Open the form with these files."""
    tab.open("/servers")
    tab.click("Import server")
    tab.dialog.locator("[name=file]").set_input_files(files)


def backup(data_mib: int) -> list[bytes]:
    """The pieces of a VMA of the idle guest, which do not compress."""
    disk = idle_disk().ljust(1 << 20, b"\0") + random.Random(1).randbytes(data_mib << 20)
    return list(vma(SETTINGS, {"virtio0": Content.of(disk)}))


def test_an_ovf_is_imported_and_cloned(tab: Tab, tmp_path: Path) -> None:
    """A missing disk is named before the upload. The server keeps its MAC, and its clone boots with another."""
    ringstead, ovf = Operator(tab.cluster), tmp_path / "web.ovf"
    root = write_vmdk(tmp_path / f"{'Zürich' * 20}.vmdk", Content.of(idle_disk().ljust(1 << 20, b"\0")))
    nics = item(20, 10, Connection="VM Network", Address=MAC) + item(21, 10, Connection="&lt;b>DMZ")
    ovf.write_text(descriptor([(root.name, 1 << 20), ("", 2 << 20)], nics))
    choose(tab, ovf)
    tab.sees("is missing")
    choose(tab, root, write_manifest(tmp_path / "web.mf", [ovf, root]), ovf)
    tab.sees("The VM is on several networks")
    tab.dialog.get_by_label("Network for VM Network").select_option(index=1)
    tab.dialog.get_by_label("Network for <b>DMZ").select_option("none")
    tab.dialog.get_by_label("Keep its MAC addresses").check()
    tab.sees(MAC)
    tab.check()
    tab.submit()
    expect(tab.page.get_by_role("heading", level=1)).to_have_text("web")
    tab.sees(MAC)
    tab.open("/servers")
    tab.click("Clone", row="web")
    tab.sees("independent copy")
    tab.check()
    tab.submit(start=True)
    tab.sees("active")
    clone = ringstead.server("web-clone")
    assert MAC not in str(clone)
    devices = tab.cluster.virsh(int(clone["host"][-1]), "dumpxml", f"ringstead-{clone['id']}")
    assert "dev='vdb' bus='sata'" in devices
    ringstead.await_boots(f"web-clone --project {clone['project']}")
    ringstead.delete_everything()


def test_a_cancelled_upload_is_repeated(tab: Tab, tmp_path: Path) -> None:
    """The server shows as importing until the same file has finished it."""
    ringstead, path = Operator(tab.cluster), tmp_path / "vzdump.vma.zst"
    path.write_bytes(zstd.compress(b"".join(backup(120))))
    choose(tab, path)
    tab.sees("the USB device usb0")
    tools, network = (
        tab.page.context.new_cdp_session(tab.page),
        {"offline": False, "latency": 0, "downloadThroughput": -1},
    )
    tools.send("Network.enable")
    tools.send("Network.emulateNetworkConditions", {**network, "uploadThroughput": 1 << 20})
    tab.submit()
    tab.sees("importing")
    tab.sees("Sending the file")
    tab.check()
    tab.click("Cancel")
    tools.send("Network.emulateNetworkConditions", {**network, "uploadThroughput": -1})
    half = ringstead.server("shop")
    tab.page.get_by_role("link", name="shop").click()
    tab.sees("Its import is not finished")
    choose(tab, path)
    tab.submit(start=True)
    tab.sees("active")
    ringstead.await_boots(f"{half['id']} --project {half['project']}")
    ringstead.delete_everything()


def test_a_bad_file_gets_one_line_and_leaves_nothing(tab: Tab, tmp_path: Path) -> None:
    """Also when the damage is found while the browser has most of the file still to send."""
    (path := tmp_path / "bad.vma").write_bytes(b"some text")
    choose(tab, path)
    tab.sees("this is no OVA")
    path.write_bytes(b"".join(backup(16)[:3]))
    os.truncate(path, 4 << 30)
    choose(tab, path)
    tab.submit()
    message = tab.dialog.get_by_role("alert")
    expect(message).not_to_be_empty()
    tab.check()
    assert "damaged" in message.inner_text()
    until(lambda: not Operator(tab.cluster).json("server list"), "the server is deleted")
