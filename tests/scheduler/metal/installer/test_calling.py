"""The ramdisk's side of the protocol, over TLS."""

from __future__ import annotations

import os
import shutil
import threading

import pytest

from scheduler.formats.installer_protocol import Approval, Call, Caller, Erase, Inventory, Leave, Order, Report
from scheduler.metal.installer import hardware
from scheduler.metal.installer.calling import TOO_OLD, Session
from scheduler.metal.installer.cluster import Cluster
from scheduler.metal.installer.drive import Drive
from scheduler.metal.installer.ramdisk import Installer
from scheduler.metal.installer.work import InstallError
from tests.scheduler.metal.installer.rig import partition
from tests.support.installer import stand_in


def finish(session: Session) -> Report:
    while session.is_working:
        session.pause()
    return session.report


def test_only_the_clusters_servers_hear_the_secret(servers):
    """A server with another CA's certificate is passed over, and one with an expired certificate of ours is not."""
    with stand_in() as stranger:
        addresses = [f"127.0.0.1:{port}" for port in (*stranger.ports, *servers.ports)]
        assert Cluster(addresses, servers.ca).call(Call("secret")).message
        with pytest.raises(InstallError, match=r"does not answer.*certificate"):
            Cluster(addresses[:1], servers.ca).call(Call("secret"))
    assert not stranger.calls


def test_an_order_works_once_and_stops_when_it_is_withdrawn(servers):
    """Calls go on meanwhile, the next order waits for its end, and it does not start again."""
    begun, may_end = [], threading.Event()

    def carry_out(order, progress):
        begun.append(order.id)
        may_end.wait()
        progress.advance(1)

    session = Session(servers.cluster(), "secret", carry_out)
    for name in ("1", "1", "2", "2"):
        servers.order = Order(name)
        session.call(Caller.RAMDISK, session.report)
    may_end.set()
    assert finish(session) == Report("1", is_ended=True, error="the order was withdrawn", is_untouched=True)
    for name in ("2", "1", "2"):
        servers.order = Order(name)
        session.call(Caller.RAMDISK, session.report)
        assert finish(session) == Report("2", done_bytes=1, is_ended=True)
    assert begun == ["1", "2"]


def test_the_end_of_an_order_comes_with_the_new_inventory(rig, servers):
    """The call that reports an erase shows the disk as empty, and a disk that was attached meanwhile."""
    partition(rig.disk("A"), "label: gpt")
    installer = Installer(servers.cluster(), rig.machine(), Inventory(), "secret")
    servers.order = Order("1", erase=Erase((Approval("A"),)))
    installer.call()
    finish(installer.session)
    rig.disk("B")
    installer.call()
    last = servers.wait(lambda call: call.report.is_ended)
    assert [disk.contents for call in (servers.calls[0], last) for disk in call.inventory.disks] == [("gpt",), (), ()]


def test_a_failed_order_says_whether_it_has_written(rig, servers, monkeypatch):
    """A refusal leaves the disks untouched, and a failed write does not."""
    rig.disk("A")
    monkeypatch.setattr(Drive, "zero", lambda *_: os.close(-1))
    installer = Installer(servers.cluster(), rig.machine(), Inventory(), "secret")
    for serial, line, is_untouched in (("B", "no disk", True), ("A", "the disk A can't be written", False)):
        servers.order = Order(serial, erase=Erase((Approval(serial),)))
        installer.call()
        report = finish(installer.session)
        assert (line in report.error, report.is_untouched) == (True, is_untouched)


def test_the_installer_reports_before_it_leaves(rig, servers):
    """An unknown order fails with one line, and Leave takes effect only after a call has reported it."""
    installer = Installer(servers.cluster(), rig.machine(), Inventory(), "secret")
    for servers.order, error in ((Order("1"), TOO_OLD), (Order("2", leave=Leave(power_off=True)), "")):
        installer.call()
        assert (finish(installer.session).error, installer.leave) == (error, None)
    installer.call()
    assert installer.leave == Leave(power_off=True)


def test_disks_are_listed_with_their_serial_numbers(tmp_path):
    """A missing or shared one gives way to the world wide name. CDs, empty readers and hidden paths are left out."""
    files = {
        "vda/serial": b"V1",
        "nvme0n1/device/serial": b"  N 1  \n",
        "sda/device/vpd_pg80": b"\0\x80\0\x0a  S1\0\0",
        "sdb/device/wwid": b"naa.5000\n",
        "sdc/device/model": b"no serial",
        "sdd/size": b"0",
        "sr0/serial": b"CD",
        "nvme0c0n1/hidden": b"1",
    }
    for name, content in files.items():
        (folder := tmp_path / "block" / name.partition("/")[0]).joinpath("device").mkdir(parents=True)
        (folder / "size").write_text("8")
        (tmp_path / "block" / name).write_bytes(content)
    assert hardware.list_disks(tmp_path)[-1].serial == "N_1"
    shutil.copytree(tmp_path / "block/nvme0n1", tmp_path / "block/nvme0n2")
    for number in (1, 2):
        (tmp_path / f"block/nvme0n{number}/wwid").write_text(f"eui.{number}")
    (tmp_path / "block/loop0").mkdir()
    (tmp_path / "block/loop0/size").write_text("8")
    found = {disk.name[5:]: disk.serial for disk in hardware.list_disks(tmp_path)}
    assert found == {"sda": "S1", "sdb": "naa.5000", "sdc": "", "vda": "V1", "nvme0n1": "eui.1", "nvme0n2": "eui.2"}
    (tmp_path / "block/nvme0n2/wwid").unlink()
    assert [disk.serial for disk in hardware.list_disks(tmp_path)[-2:]] == ["N_1", "N_1"]  # so neither is written
