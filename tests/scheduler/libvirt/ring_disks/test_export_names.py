"""Which names open a disk before and after a host has changed to a secret of its own."""

import hmac
from contextlib import aclosing

import pytest
import trio

from scheduler.drivers.hypervisor import Unreachable
from scheduler.drivers.nbd import NbdClient
from scheduler.libvirt.agent.files import read_record
from scheduler.libvirt.calls import ring
from scheduler.libvirt.ring_disks import export_names
from scheduler.libvirt.ring_disks.calls import Opening
from scheduler.libvirt.ring_disks.export_names import ExportNames, HostSecret
from tests.scheduler.libvirt.ring_disks.services import services

pytestmark = pytest.mark.usefixtures("short_waits")


@pytest.fixture(autouse=True)
def quick_change(monkeypatch):
    monkeypatch.setattr(export_names, "POLL_S", 0.02)
    monkeypatch.setattr(export_names, "SETTLE_S", 0.02)


def by_wire_key(name):
    """Return that export's name as release 0.4 signs it."""
    plain = name.rpartition(".")[0]
    return f"{plain}.{hmac.digest(b'key', f'export {plain}'.encode(), 'sha256').hex()[:32]}"


async def name_of(host, disk_id="disk", server_id="web"):
    return (await host.call(ring.ExportRingDisk(disk_id, server_id))).name


async def opens(host, name):
    async with aclosing(NbdClient(await trio.open_unix_socket(host.settings.nbd_socket), "disk")) as client:
        try:
            await client.handshake(name, None)
        except Unreachable:
            return False
        return True


def secret_file(host):
    return host.folder / ring.FOLDER / "export-secret"


async def get_list(host):
    """Give the host a list of nodes, and wait until it has noted its guests."""
    host.settings.node_list_file.touch()
    with trio.fail_after(60):
        while (own := read_record(secret_file(host), HostSecret)) is None or own.old_openings is None:
            await trio.sleep(0.01)


async def restart(host):
    await host.stop()
    await host.start()


@pytest.mark.medium
async def test_only_a_running_guests_name_outlasts_the_wire_key(tmp_path):
    """The guest is idle, so it is not connected. Its old name ends with the machine's next boot."""
    async with services(tmp_path) as (a, b, _):
        await a.create()
        await b.create("elsewhere")
        old = await name_of(a)
        others = [await name_of(a, server_id=""), await name_of(a, "elsewhere")]
        assert old == by_wire_key(old)
        assert [await opens(a, each) for each in others] == [True, True]

        await restart(a)
        await get_list(a)
        await a.create("new")
        new = await name_of(a, "new")
        for _ in range(2):
            assert [await opens(a, each) for each in (old, new, await name_of(a))] == [True] * 3
            assert [await opens(a, each) for each in (by_wire_key(new), *others)] == [False] * 3
            await restart(a)
        assert secret_file(a).stat().st_mode & 0o777 == 0o600

        a.settings.boot_file.write_text("second")
        await restart(a)
        assert (await opens(a, old), await opens(a, new)) == (False, True)


@pytest.mark.medium
async def test_a_guest_that_is_arriving_keeps_its_name(tmp_path):
    async with services(tmp_path) as (a, b, _):
        await a.create()
        old = await name_of(b)
        async with b.open():
            await get_list(b)
        await a.change(holder="b")
        assert old != await name_of(b)
        assert await opens(b, old)


def test_a_damaged_secret_is_replaced_by_no_known_one(tmp_path):
    (file := tmp_path / "export-secret").write_text("{")
    name = ExportNames(file, b"key", "boot").name_of(Opening("group", "uuid", "web"))
    assert name != by_wire_key(name)
    assert ExportNames(file, b"key", "boot").opening_of(name) == Opening("group", "uuid", "web")
