"""`backup files`, `backup get` and the console's browser, on real libvirt hosts."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from scheduler.libvirt.calls.file_readers import DOMAIN_PREFIX
from tests.backup_files.disks import DISKS, IMAGE
from tests.backup_files.fill_disks import ODD_NAMES, large_content
from tests.ringstead.api.console.browser import Tab, chromium
from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]


@pytest.fixture(scope="module")
def ringstead(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Operator]:
    """A cluster with the backup `night`, of a server with the three test disks."""
    with GuestCluster(tmp_path_factory.mktemp("files") / "data", api=True) as cluster:
        ringstead = Operator(cluster)
        for number, disk in enumerate(DISKS, 1):
            small = cluster.data.parent / f"{number}.qcow2"
            subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", disk, small], check=True)
            ringstead(f"image create disk{number} {small}")
        ringstead("flavor create tiny --memory 64M --vcpus 1 --disk 500M")
        ringstead.do(
            "volume create second --image disk2 --size 300M --storage shared",
            "volume create third --image disk3 --size 160M --storage shared",
            "server create web --flavor tiny --image disk1 --storage shared --volume second --volume third --stopped",
            "backup create web --name night",
        )
        assert "`ringstead backup files-image`" in ringstead.attempt("backup files night").error
        assert "not a whole image" in ringstead.attempt(f"backup files-image --file {DISKS[2]}").error
        ringstead(f"backup files-image --file {IMAGE}")
        yield ringstead


def readers(cluster: GuestCluster) -> list[tuple[int, str]]:
    """The host's number and the domain of each reader."""
    names = {number: cluster.virsh(number, "list", "--name").split() for number in cluster.folder.numbers}
    return [(number, name) for number in names for name in names[number] if name.startswith(DOMAIN_PREFIX)]


def is_audited(cluster: GuestCluster, words: str) -> bool:
    lines = [line for log in cluster.data.glob("logs/*.log") for line in log.read_text().splitlines()]
    return any('"audit"' in line and words in line for line in lines)


def test_files_are_listed_and_fetched(ringstead: Operator, tmp_path: Path) -> None:
    """One small file fetches little. Nothing is overwritten unasked, and the reader is no stranger to the cluster."""
    fetched = ringstead.json(f"backup get night /disk1-part2/late.txt {tmp_path}")
    print(fetched)
    assert (tmp_path / "late.txt").read_text() == "late on ext4"
    assert 0 < fetched["fetched_bytes"] < 10 << 20
    listing = ringstead.attempt("backup files night")
    assert ("/lvm-my--vg-data" in listing.out, "encrypted with LUKS" in listing.error) == (True, True)
    odd = ringstead("backup files night /odd")
    assert (odd.replace("\n", "").isprintable(), r"\x1b[2Jclear" in odd, "absolute -> /etc/hostname" in odd) == (
        True,
    ) * 3
    assert len(ringstead.json("backup files night /many/0")["entries"]) == 1100
    assert "--force" in ringstead.attempt(f"backup get night /lvm-my--vg-data/late.txt {tmp_path}").error
    ringstead(f"backup get night /lvm-my--vg-data/late.txt {tmp_path} --force")
    assert (tmp_path / "late.txt").read_text() == "late on xfs"
    ringstead(f"backup get night /odd {tmp_path}")
    assert {os.fsencode(name) for name in os.listdir(tmp_path / "odd")} > set(ODD_NAMES)
    assert ringstead.attempt(f"backup get night /odd {tmp_path} --force").code == 1
    home = ringstead.attempt(f"backup get night /home {tmp_path}")
    assert (home.code, "lacks 1 item that could not be read" in home.error) == (1, True)
    assert ringstead.attempt(f"backup get night /etc/none {tmp_path}").code == 2
    assert sorted(os.listdir(tmp_path)) == ["home", "late.txt", "odd"]
    command = [sys.executable, "-m", "ringstead", "backup", "get", "night", "/disk2-part1/files/large", "-"]
    assert subprocess.check_output([*command, "--data", ringstead.cluster.data]) == large_content()
    assert len(readers(ringstead.cluster)) == 1
    ringstead("reconcile")
    until(
        lambda: is_audited(ringstead.cluster, "night /disk2-part1/files/large"),
        "the audit log has the download",
        timeout_s=60,
    )


def test_the_console_browses_and_downloads(ringstead: Operator, tmp_path: Path) -> None:
    """Names stay text, and each download is audited."""
    with chromium() as browser:
        (tab := Tab(browser, ringstead.cluster)).sign_in()
        tab.open("/backups/all?all=1")
        tab.page.get_by_role("button", name="Actions for night", exact=True).click()
        tab.page.get_by_text("Browse files").click()
        tab.sees("It is encrypted with LUKS")
        tab.check()
        tab.page.screenshot(path=tmp_path / "file-systems.png")
        for name in ("disk1-part2", "odd"):
            tab.page.get_by_role("link", name=name, exact=True).click()
        tab.sees("<img src=x onerror=alert(1)>")
        tab.check()
        tab.page.screenshot(path=tmp_path / "folder.png", full_page=True)
        with tab.page.expect_download() as started:
            tab.page.get_by_role("link", name=r"line\x0d\x0abreak").click()
        assert Path(started.value.path()).read_bytes() == b"line\r\nbreak"
        with tab.page.expect_download() as started:
            tab.page.get_by_text("Download as tar").click()
        with tarfile.open(fileobj=io.BytesIO(Path(started.value.path()).read_bytes())) as tar:
            assert (started.value.suggested_filename, tar.extractfile("odd/hard").read()) == ("odd.tar", b"deep\n")
        assert tab.faults == []
    until(
        lambda: is_audited(ringstead.cluster, "backups/files/download"), "the audit log has the download", timeout_s=60
    )


def test_no_crash_leaves_a_reader(ringstead: Operator) -> None:
    """A new controller uses the same reader. It dies with its agent, and the next request starts another."""
    cluster = ringstead.cluster
    ringstead("backup files night /etc")
    ((number, name),) = readers(cluster)
    cluster.kill("controller")
    until(lambda: ringstead.attempt("backup files night /etc").code == 0, "the controller is back")
    assert readers(cluster) == [(number, name)]
    cluster.kill("compute", number - 1)
    until(lambda: not readers(cluster), "libvirt destroys the reader")
    until(lambda: ringstead.attempt("backup files night /etc").code == 0, "another reader answers")
    ((number, name),) = readers(cluster)
    cluster.virsh(number, "destroy", name)
    until(lambda: ringstead.attempt("backup files night /etc").code == 0, "a crashed reader is replaced")
    assert len(readers(cluster)) == 1
