"""What a Linux guest keeps in its TPM and its UEFI variables, on three machines whose agents are not root."""

from __future__ import annotations

import shlex
import sqlite3
import sys
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from scheduler.libvirt.agent import tpm_launcher
from scheduler.libvirt.agent.tpm import LAUNCHER_SOCKET
from scheduler.libvirt.controller.hosts import Note
from scheduler.libvirt.nvram import Nvram
from scheduler.libvirt.wire import unpack
from tests.nodes.cloud_site import FLOATING, SERVER, CloudNode, CloudSite, open_cloud_site
from tests.nodes.test_failover import await_repair, worst_node
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.tpm import needs_swtpm
from tests.support.waiting import until

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    needs_hosts,
    needs_swtpm,
    full_size_only,
    pytest.mark.timeout(2400),
]

VARIABLE = "/sys/firmware/efi/efivars/Kept{}-12345678-1234-1234-1234-123456789abc"
MOUNT = "grep -q efivarfs /proc/mounts || { insmod /lib/efi-modules/* && mount -t efivarfs none /sys/firmware/efi/efivars; }"
RELAY = (
    "exec 3<>/dev/tpmrm0; while dd bs=4096 count=1 of=/run/command && [ -s /run/command ]; "
    "do dd bs=4096 if=/run/command >&3; dd bs=4096 count=1 <&3; done 2>/dev/null"
)


def listen(node: CloudNode) -> None:
    """Do what ringstead-tpm.socket does."""
    ends = (
        f"UNIX-LISTEN:{LAUNCHER_SOCKET},fork,user=ringstead,mode=600",
        f"EXEC:{sys.executable} -I {tpm_launcher.__file__},nofork",
    )
    node.host.run("sh", "-c", f"setsid --fork socat {shlex.join(ends)} >/dev/null 2>&1")


def tpm2(site: CloudSite, line: str, given: str = "") -> str:
    """Run one of tpm2-tools on the guest's TPM."""
    tcti = "cmd:" + shlex.join(map(str, (*site.ssh, RELAY)))
    return site.hosts.run_in_switch("tpm2", *line.split(), "-T", tcti, input=given).stdout


def keep(site: CloudSite, number: int) -> None:
    """Seal a secret under a persistent handle, so that no disk has it, and write a UEFI variable."""
    at = site.hosts.folder
    with site.session() as guest:
        tpm2(site, f"createprimary -G ecc -c {at}/primary")
        tpm2(
            site,
            f"create -C {at}/primary -i - -a fixedtpm|fixedparent|userwithauth|noda -u {at}/pub -r {at}/priv",
            f"sealed {number}",
        )
        tpm2(site, f"load -C {at}/primary -u {at}/pub -r {at}/priv -c {at}/sealed")
        guest(MOUNT)
        guest(rf"printf '\7\0\0\0variable {number}' >/run/value; dd if=/run/value of={VARIABLE.format(number)}; sync")
        tpm2(site, f"evictcontrol -c {at}/sealed 0x8100010{number}")


def assert_kept(site: CloudSite, count: int) -> None:
    """The guest has that many secrets and variables, and no more."""
    with site.session() as guest:
        guest(MOUNT)
        for number in range(count):
            assert tpm2(site, f"unseal -c 0x8100010{number}") == f"sealed {number}"
            assert guest(f"cat {VARIABLE.format(number)}").endswith(f"variable {number}")
        guest(f"[ ! -e {VARIABLE.format(count)} ]")
        assert f"0x8100010{count}" not in tpm2(site, "getcap handles-persistent")


def await_stored(node: CloudNode, number: int) -> None:
    """Until the active controller on that node has stored the secret, without being asked for anything."""

    def is_stored() -> bool:
        with closing(sqlite3.connect(f"file:{next(node.state.rglob('controller.db'))}?mode=ro", uri=True)) as database:
            rows = database.execute("SELECT value FROM pool_notes WHERE key LIKE 'host/%'").fetchall()
        vms = (vm for (value,) in rows for vm in unpack(zlib.decompress(value), Note).report.vms)
        return any(f"sealed {number}".encode() in Nvram.unpack(vm.nvram).tpm for vm in vms)

    began_s = time.monotonic()
    until(is_stored, "the controller has the secret", poll_s=0.1)
    print(f"the secret was stored after {(took_s := time.monotonic() - began_s):.1f} s")
    assert took_s < 10
    node("flavor list")  # an answer waits until the database is on a majority


def test_secrets_and_variables_follow_the_server() -> None:
    """Through a node's restart, a live move, the loss of its host and controller, a power cut of all, and restores."""
    with open_cloud_site(before_start=listen) as site:
        site.add_guest("--firmware uefi --tpm", memory="256M")
        keep(site, 0)
        home = next(node for node in site.nodes if node.guests())
        home(f"backup create {SERVER} --name first --wait")
        assert "nvram" not in home("backup show first --json") + home(f"server show {SERVER} --json")
        home("node restart")
        await_repair(site)
        home(f"server migrate {SERVER} --host {site.nodes[home.number % 3].name} --wait")
        assert_kept(site, 1)

        lost = worst_node(site)
        keep(site, 1)
        await_stored(lost, 1)
        lost.power_cut()
        assert_kept(site, 2)
        lost.power_on()
        await_repair(site)

        lost = worst_node(site)
        keep(site, 2)
        await_stored(lost, 2)
        for node in site.nodes:
            node.power_cut()
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(CloudNode.power_on, set(site.nodes) - {lost}))
        assert_kept(site, 3)
        lost.power_on()
        await_repair(site)

        lost(f"backup restore first --into-server {SERVER} --wait")
        assert_kept(site, 1)
        lost(f"server delete {SERVER} --wait")
        lost(f"backup restore first --new-server {SERVER} --wait")
        lost(f"floating-ip attach {FLOATING} {SERVER}")
        assert_kept(site, 1)
