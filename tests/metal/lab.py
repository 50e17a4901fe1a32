"""A rack for tests: a cluster of nodes, and empty QEMU machines with BMCs, on one switch without a route out. Needs root.

    pytestmark = LAB_MARKS

    with open_lab() as lab:
        machine = lab.machine("m1", disks={"SYS-1": "8G"}, bmc="redfish")
        lab.one(f"machine add m1 {machine.bmc_options}")

The nodes run natively, each in namespaces of its own. One more such host has libvirt, the machines and their BMCs. Clients
run on the switch (`lab.hosts.run_in_switch`). `make build/metal/manifest.json` builds the installer beforehand.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from ringstead.one_machine.hosts.mounts import QEMU_ID
from ringstead.one_machine.hosts.namespaces import SYSTEM_PATH, kill_inside
from tests.nodes.checker import Checker
from tests.nodes.cloud_site import CloudNode, CloudSite
from tests.nodes.site import QUICK, tokens_in
from tests.support import bmcs
from tests.support.guest import ROOT, built, demo_image
from tests.support.hosts import BRIDGE, TestHost, TestHosts, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

LAB_MARKS = [pytest.mark.cluster, pytest.mark.slow, full_size_only, needs_hosts, pytest.mark.timeout(3600)]
BOOT_S = 900
"""Only ends a wait for an emulated machine that would never end."""
DHCP_RANGE = "10.231.2.1-10.231.2.200"
ENVIRONMENT = {"PATH": SYSTEM_PATH, "PYTHONPATH": str(ROOT)}
"""For programs on a node."""
_URI = "qemu:///system"
_CPU_FEATURES = ("rdrand", "ssse3", "sse4.1", "sse4.2", "popcnt")
"""Beside those of `qemu64`, for which Linux turns on the fewest of its slow defences."""
_UEFI = (
    "<loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE_4M.fd</loader>"
    "<nvram template='/usr/share/OVMF/OVMF_VARS_4M.fd'/>"
)


@dataclass
class Machine:
    """An emulated one. `disks` are raw files by their serial numbers. Without a BMC, `bmc` is None."""

    rack: TestHost
    name: str
    uuid: str
    mac: str
    disks: dict[str, Path]
    console_log: Path
    bmc: bmcs.Emulator | None = None
    bmc_options: str = ""
    """For `machine add`."""

    def press_button(self) -> None:
        """Switch it on."""
        self.rack.virsh("start", self.name)

    def power_cut(self) -> None:
        """What its system has not written to the disks is lost. It stays off."""
        self.rack.virsh("destroy", self.name)

    @property
    def is_on(self) -> bool:
        """It costs no process."""
        return (self.rack.local.folder / f"run/libvirt/qemu/{self.name}.pid").exists()

    def console(self) -> str:
        """What it has written to its serial port, in all boots."""
        return self.console_log.read_text(errors="replace") if self.console_log.exists() else ""


class LabNode(CloudNode):
    """It runs as root, because it has no systemd unit to give dnsmasq its capabilities."""

    def keep_settings(self) -> None:
        """At each boot: the host's /etc is in memory."""
        self.host.run("sh", "-ec", "mkdir -p /var/lib/settings; ln -s /var/lib/settings /etc/ringstead")

    def power_on(self) -> None:
        """Boot, and start the node."""
        self.host.power_on(agent=False)
        self.keep_settings()
        self("node start")


class Lab(CloudSite):
    """`nodes` are n1, n2, … in zones 1, 2, …; n1 has the controller. `key` is an SSH key."""

    def __init__(self, hosts: TestHosts, stack: ExitStack) -> None:
        super().__init__(hosts)
        *others, self.rack = hosts.hosts
        self.nodes: list[LabNode] = [LabNode(host, number) for number, host in enumerate(others, 1)]
        self.machines: list[Machine] = []
        self.password_file = hosts.folder / "bmc-password"
        self.password_file.write_text(bmcs.PASSWORD)
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.key], check=True)
        self._stack = stack
        self._redfish: bmcs.Emulator | None = None

    @property
    def one(self) -> LabNode:
        """`lab.one("machine list")` runs that command on the first node."""
        return self.nodes[0]

    def form(self, options: str = "") -> None:
        """Found the cluster, and join the others. `options` are for `node init`."""
        for node in self.nodes:
            node.keep_settings()
            (self.hosts.folder / f"disk{node.number}").mkdir()

        def place(node: CloudNode) -> str:
            disk = self.hosts.folder / f"disk{node.number}"
            return f"--address {node.address} --zone z{node.number} --workers 1 --allow-folders {disk}"

        tokens = tokens_in(self.one(f"node init {place(self.one)} {shlex.join(QUICK)} {options}"))
        for node, token in zip(self.nodes[1:], tokens, strict=False):
            node(f"node join {token} {place(node)}")
        if len(self.nodes) > 1:
            self.one("node apply --yes --wait")

    def serve_installer(self, *, foreign_dhcp: bool) -> None:
        """Turn network boot on: beside the switch's DHCP server, or in its place."""
        if not (built("metal") / "manifest.json").exists():
            pytest.skip("the installer is missing: run `make build/metal/manifest.json`")
        if not foreign_dhcp:
            kill_inside(self.hosts.switch.dhcp)
        self.one(f"machine image --from {built('metal')}")
        self.one(f"machine netboot on --interface {BRIDGE}" + f" --range {DHCP_RANGE}" * (not foreign_dhcp))

    def machine(
        self,
        name: str,
        disks: Mapping[str, str],
        *,
        bmc: str = "redfish",
        is_uefi: bool = False,
        memory_mib: int = 1024,
        loses_power: bool = False,
    ) -> Machine:
        """A new machine, which is off. It tries its disks and then the network. A BIOS boots only the first disk.

        disks         their sizes, such as `8G`, by serial number
        bmc           `redfish`, `ipmi`, or empty
        loses_power   the test cuts its power, so its disks must obey flushes
        """
        folder = self.hosts.folder / name
        folder.mkdir()
        files = {serial: folder / f"{serial}.raw" for serial in disks}
        for serial, size in disks.items():
            subprocess.run(["truncate", "--size", size, files[serial]], check=True)
        mac = f"52:54:00:e7:00:{len(self.machines) + 1:02x}"
        made = Machine(self.rack, name, str(uuid.uuid5(uuid.NAMESPACE_DNS, name)), mac, files, folder / "console.log")
        (folder / "domain.xml").write_text(_domain(made, is_uefi, memory_mib, "writeback" if loses_power else "unsafe"))
        self.rack.virsh("define", folder / "domain.xml")
        self.machines.append(made)
        if bmc == "redfish":
            service = self._redfish_service()
            made.bmc = bmcs.Emulator(f"{service.url}/redfish/v1/Systems/{made.uuid}", service.fingerprint)
        elif bmc == "ipmi":
            emulator = bmcs.ipmi(folder / "bmc", self.rack.address, name, _URI, self.rack.command())
            made.bmc = self._stack.enter_context(emulator)
        if made.bmc:
            made.bmc_options = (
                f"--bmc {made.bmc.url} --bmc-user {bmcs.USER} --bmc-password-file {self.password_file}"
                + f" --fingerprint {made.bmc.fingerprint}" * bool(made.bmc.fingerprint)
            )
        return made

    def _redfish_service(self) -> bmcs.Emulator:
        if self._redfish is None:
            (media := self.hosts.folder / "media").mkdir()
            os.chown(media, QEMU_ID, QEMU_ID)
            self.rack.virsh("pool-create-as", "default", "dir", "--target", media)  # for virtual media
            backend = {"SUSHY_EMULATOR_LIBVIRT_URI": _URI}
            inside = self.rack.command("env", f"TMPDIR={media}", "no_proxy=*")
            emulator = bmcs.sushy(self.hosts.folder / "redfish", self.rack.address, backend, inside)
            self._redfish = self._stack.enter_context(emulator)
        return self._redfish

    def cloud_image(self) -> Path:
        """The demo image as qcow2, changed to look for its config drive where cloud-init finds it: on its own disk."""
        raw, image = self.hosts.folder / "cloud.raw", self.hosts.folder / "cloud.qcow2"
        subprocess.run(["qemu-img", "convert", "-O", "raw", demo_image(), raw], check=True)
        data, searched = raw.read_bytes(), b"/dev/vd[b-z]1 /dev/xvd[b-z]1"
        assert searched in data
        raw.write_bytes(data.replace(searched, b"/dev/vda[3-9]".ljust(len(searched))))
        subprocess.run(["qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, image], check=True)
        return image

    def with_s3(self, address: str, work: Callable[[Any], None]) -> None:
        """Call it with a new boto3 client on the switch, for the node at this address."""
        Checker(self, self.credentials(), []).call(f"https://{address}:8080", work)

    def shell(self, address: str, script: str) -> str:
        """What a script prints as root on a machine. It waits for its SSH server."""
        ssh = (*self.ssh[:-1], f"root@{address}")
        until(
            lambda: not self.hosts.run_in_switch(*ssh, "true", check=False).returncode,
            f"{address} answers",
            poll_s=2,
            timeout_s=BOOT_S,
        )
        return self.hosts.run_in_switch(*ssh, script).stdout

    def print_logs(self) -> None:
        """Those of the machines too."""
        super().print_logs()
        for machine in self.machines:
            print(f"--- {machine.name}\n{re.sub(r'[^ -~]+', chr(10), machine.console()[-8000:])}")


def _domain(machine: Machine, is_uefi: bool, memory_mib: int, cache: str) -> str:
    features = "".join(f"<feature policy='require' name='{name}'/>" for name in _CPU_FEATURES)
    disks = "".join(
        f"<disk type='file' device='disk'><driver name='qemu' type='raw' cache='{cache}' discard='unmap'/>"
        f"<source file='{file}'/><target dev='vd{letter}' bus='virtio'/><serial>{serial}</serial></disk>"
        for letter, (serial, file) in zip("abcdefgh", machine.disks.items(), strict=False)
    )
    return f"""<domain type='qemu'>
      <name>{machine.name}</name><uuid>{machine.uuid}</uuid><memory unit='MiB'>{memory_mib}</memory>
      <os><type arch='x86_64' machine='q35'>hvm</type>{_UEFI * is_uefi}<boot dev='hd'/><boot dev='network'/></os>
      <features><acpi/></features>
      <cpu><model>qemu64</model><feature policy='disable' name='svm'/>{features}</cpu>
      <devices>
        {disks}
        <interface type='bridge'>
          <mac address='{machine.mac}'/><source bridge='{BRIDGE}'/><model type='virtio'/><driver name='qemu'/>
        </interface>
        <serial type='pty'><log file='{machine.console_log}' append='on'/></serial>
        <rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>
        <controller type='usb' model='none'/><memballoon model='none'/>
      </devices>
    </domain>"""


@contextmanager
def open_lab(node_count: int = 1, *, foreign_dhcp: bool = False, options: str = "") -> Iterator[Lab]:
    """A cluster of up to three nodes that boots machines from the network. `options` are for `node init`."""
    with TestHosts(node_count + 1, agents=False) as hosts, ExitStack() as stack:
        lab = Lab(hosts, stack)
        stack.callback(lab.print_logs)
        lab.form(options)
        lab.serve_installer(foreign_dhcp=foreign_dhcp)
        yield lab
