"""The fixed program in a real guest, on libvirt hosts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from scheduler.drivers.capabilities import GUEST_PROGRAM, PROGRAM_BYTES_MAX
from scheduler.drivers.hypervisor import DiskSpec, Migration, PowerAction, Refused, ServerSpec, TryAgain
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.images.prepare import prepare
from tests.scheduler.xen.simulated import GIB, MIB, Image
from tests.support.guest import demo_image
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import TIMEOUT_S

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

DOMAIN = "ringstead-s1"


@pytest.fixture(scope="module")
def hosts() -> Iterator[TestHosts]:
    with TestHosts(2) as made:
        yield made


async def test_a_guest_runs_the_program(hosts: TestHosts, tmp_path: Path) -> None:
    """Calls overlap, are bounded, quote no input, get no other call's result, and follow a migration."""
    pool = hosts.pool()
    inventory = await pool.inventory()
    here, there = (next(each.uuid for each in inventory.hosts if each.name == hosts[n].name) for n in (0, 1))
    sr = await pool.storages.add(StorageSpec("nas", StorageKind.SHARED, path=str(hosts.shared)))
    image = Image(prepare(demo_image(), tmp_path).disks[0].path.read_bytes(), "vhd")
    root = DiskSpec("root", "root", GIB, sr.id, image)
    await pool.create_server(ServerSpec("s1", "web", 1, 128 * MIB, 1, root, "", (), ()), here)
    await pool.power("s1", PowerAction.START, here)

    async def run(script: str, timeout_s: float = TIMEOUT_S) -> bytes:
        return await pool.programs.run("s1", script.encode(), timeout_s)

    async def run_when_connected(script: str) -> bytes:
        with trio.fail_after(TIMEOUT_S):
            while True:
                with suppress(TryAgain):
                    return await run(script)
                await trio.sleep(0.5)

    with pytest.raises(Refused, match="cannot run"):
        await run_when_connected("")
    install = f"printf '#!/bin/sh\\nexec sh\\n' >/new; chmod +x /new; mkdir -p /usr/sbin; mv /new {GUEST_PROGRAM}"
    installer = hosts[0].ask_guest(DOMAIN, "exec", path="/bin/sh", arg=["-c", install])
    while not hosts[0].ask_guest(DOMAIN, "exec-status", **installer)["exited"]:
        await trio.sleep(0.1)
    assert await run("") == b""
    assert await run(f"# {'x' * 20_000}\nprintf 'a\\377'; mkfifo /run/pipe") == b"a\xff"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run, "cat /run/pipe")
        await run("echo >/run/pipe")

    assert len(await run(f"head -c {PROGRAM_BYTES_MAX} /dev/zero")) == PROGRAM_BYTES_MAX
    for script, words in (
        (f"head -c {PROGRAM_BYTES_MAX + 1} /dev/zero", "wrote more"),
        (f"head -c {4 * PROGRAM_BYTES_MAX} /dev/zero", "wrote more"),
        ("echo secret; echo secret >&2; exit 3", "failed with status 3$"),
        ("kill -9 $$", "signal 9$"),
    ):
        with pytest.raises(Refused, match=words):
            await run(script)

    with pytest.raises(TryAgain, match="did not finish"):
        await run("echo $$ >/run/pid; read line </run/pipe; echo abandoned", 3)
    abandoned = int(await run("echo >/run/pipe; read pid </run/pid; while kill -0 $pid; do :; done; echo $pid"))
    await run(f"echo {abandoned - 1} >/proc/sys/kernel/ns_last_pid")
    assert await run("echo $$") == b"%d\n" % abandoned
    assert "guest agent" in hosts[0].virsh("dominfo", DOMAIN).partition("tainted")[2]

    other = hosts.pool()
    await other.inventory()
    await other.migrate("s1", Migration(there, {}))
    assert await run_when_connected("echo moved") == b"moved\n"
    await pool.destroy_server("s1")
