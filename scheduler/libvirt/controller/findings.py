"""From what hosts say of themselves to the findings of `ringstead pool check`. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from scheduler.drivers.checks import Finding, Status
from scheduler.libvirt.calls.checks import Inspection, NetworkInspection
from scheduler.libvirt.calls.networks import SWITCHED, TunnelFaults
from scheduler.libvirt.controller import cpu_findings
from scheduler.libvirt.controller.system_findings import of_system
from scheduler.libvirt.model import Report
from scheduler.libvirt.network_needs import NEIGHBOURS
from scheduler.libvirt.secure_boot.renewal import is_outdated
from scheduler.records.types import Firmware

AREAS: Final = ("hypervisors", cpu_findings.AREA, "versions", "permissions", "firmware", "storage", "networks")
TESTED_LIBVIRT: Final = (9, 0)
FULL_SHARE: Final = 0.9
_NAMES_MAX: Final = 10
_GIB: Final = 1 << 30


def of_host(report: Report, seen: Inspection) -> Iterator[Finding]:
    name = report.host.name
    yield _hypervisor(name, report.host.hypervisor, seen)
    found = re.match(r"libvirt (\d+)\.(\d+)", report.version)
    if found and (int(found[1]), int(found[2])) < TESTED_LIBVIRT:
        remedy = "Snapshots, backups and moves may fail. Install libvirt {}.{} or later.".format(*TESTED_LIBVIRT)
        yield Finding("versions", name, Status.WARNING, report.version, remedy)
    else:
        yield Finding("versions", name, Status.OK, report.version)
    if report.host.hypervisor != "xen":
        yield _permissions(name, seen)
    yield from of_system(name, seen)
    if lacking := [each.value for each in (Firmware.UEFI, Firmware.SECURE_BOOT) if each.value not in seen.firmware]:
        remedy = "Servers that need it do not run there. Install the package ovmf."
        yield Finding("firmware", name, Status.WARNING, f"none for {' and '.join(lacking)}", remedy)
    else:
        yield Finding("firmware", name, Status.OK, ", ".join(seen.firmware))
    if seen.missing_programs:
        lacks = f"lacks {' and '.join(seen.missing_programs)}"
        yield Finding("storage", name, Status.FAILURE, lacks, "Install the package qemu-utils.")
    for bridge in seen.missing_bridges:
        remedy = "Create the bridge on that host, or remove it from the host's settings."
        yield Finding("networks", f"{bridge} on {name}", Status.FAILURE, "there is no such interface", remedy)
    if seen.network is not None:
        yield _network_agent(name, seen.network, is_used=SWITCHED in report.bridges)
        if 0 < (size := seen.network.neighbour_table_size) < NEIGHBOURS:
            text = f"room for {size:,} entries: many guests or routers can cut the host off from new neighbours"
            remedy = f"Set net.ipv4.neigh.default.gc_thresh3 and the same for ipv6 to {NEIGHBOURS} in /etc/sysctl.d."
            yield Finding("networks", f"neighbour table of {name}", Status.WARNING, text, remedy)


def _network_agent(name: str, seen: NetworkInspection, *, is_used: bool) -> Finding:
    """A host whose network agent has never run gets no servers of project networks, so none suffers from its faults."""
    if seen.missing_packages:
        text, remedy = "packages are missing", f"Run `apt-get install {' '.join(seen.missing_packages)}` there."
    elif seen.missing_modules:
        text, remedy = f"the kernel lacks {', '.join(seen.missing_modules)}", "Boot your distribution's own kernel."
    elif seen.silence:
        text = seen.silence
        remedy = "Run `systemctl enable --now ringstead-network` there, or `ringstead node run-network` as root."
    elif seen.problems:
        text, remedy = "; ".join(seen.problems[:3]), "Correct that on the host; its agent retries automatically."
    else:
        return Finding("networks", name, Status.OK, "its network agent answers")
    return Finding("networks", name, Status.FAILURE if is_used else Status.WARNING, text, remedy)


def _hypervisor(name: str, kind: str, seen: Inspection) -> Finding:
    if kind != "emulation":
        return Finding("hypervisors", name, Status.OK, kind)
    remedy = "Switch on VT-x or AMD-V in the firmware; in a VM, switch on nested virtualization."
    if seen.can_virtualize:
        remedy = "Its CPU can run KVM: give QEMU access to /dev/kvm, and do not set the hypervisor to emulation."
    return Finding("hypervisors", name, Status.WARNING, "emulation: guests are many times slower", remedy)


def _permissions(name: str, seen: Inspection) -> Finding:
    if seen.qemu_uid is None:
        return Finding("permissions", name, Status.SKIPPED, "libvirt does not name QEMU's user")
    if seen.qemu_uid == 0:
        remedy = "Set user and group in /etc/libvirt/qemu.conf to libvirt-qemu, and restart libvirt."
        text = "QEMU runs as root: a guest that breaks out owns the host"
        return Finding("permissions", name, Status.WARNING, text, remedy)
    if seen.closed_folders:
        text = f"QEMU (uid {seen.qemu_uid}) cannot reach its disks"
        return Finding("permissions", name, Status.FAILURE, text, f"Run `chmod o+x {' '.join(seen.closed_folders)}`.")
    return Finding("permissions", name, Status.OK, f"QEMU runs as uid {seen.qemu_uid}")


def of_pool(reports: Sequence[Report]) -> Iterator[Finding]:
    """What shows when the hosts are compared."""
    for area, what, values, remedy in (
        (
            "hypervisors",
            "hypervisor",
            {r.host.hypervisor for r in reports},
            "Live migration needs hosts that match.",
        ),
        (
            "versions",
            "version",
            {r.version for r in reports},
            "Live moves to an older one can fail. Upgrade all hosts.",
        ),
    ):
        if len(values) > 1:
            yield Finding(area, "all hosts", Status.WARNING, f"they differ in their {what}", remedy)
    yield from cpu_findings.of_cpus(reports)
    yield from _storage(reports)
    yield from _bridges({report.host.name: report.bridges for report in reports})


def _storage(reports: Sequence[Report]) -> Iterator[Finding]:
    reached = {sr.facts.uuid: sr.facts for report in reports for sr in report.srs if not sr.problem}
    for facts in sorted(reached.values(), key=lambda facts: facts.name):
        seen = f"{facts.type}, {(facts.size_bytes - facts.used_bytes) / _GIB:.1f} of {facts.size_bytes / _GIB:.1f} GiB free"
        if facts.used_bytes > FULL_SHARE * facts.size_bytes:
            remedy = "Guests are paused when it is full. Free some space, or move disks elsewhere."
            yield Finding("storage", facts.name, Status.WARNING, seen, remedy)
        else:
            yield Finding("storage", facts.name, Status.OK, seen if facts.size_bytes else facts.type)
    broken = {(sr.facts.name, path) for report in reports for sr in report.srs for path in sr.broken_layers}
    for name, path in sorted(broken):
        remedy = "No space comes back until you restore that file, or delete its disk and that disk's snapshots."
        yield Finding("storage", name, Status.FAILURE, f"{path} is damaged or missing", remedy)
    for report in reports:
        for sr in report.srs:
            for fault in () if sr.broken_layers else sr.facts.merge_faults:
                remedy = "Backups and snapshots stop at 64 layers. Remove the cause; the host retries every minute."
                yield Finding("storage", f"{sr.facts.name} on {report.host.name}", Status.WARNING, fault, remedy)
            if sr.problem:
                remedy = "Make the storage reachable from that host; its agent retries automatically."
                if not sr.facts.shared:
                    remedy += f" For a dead drive, see `ringstead volume storage replace {sr.facts.name} --help`."
                yield Finding("storage", f"{sr.facts.name} on {report.host.name}", Status.FAILURE, sr.problem, remedy)
    if len(reports) > 1 and not any(facts.shared for facts in reached.values()):
        remedy = (
            "The servers of a failed host come back only from backups. Add shared storage to restart them elsewhere."
        )
        yield Finding("storage", "all hosts", Status.WARNING, "no storage is shared", remedy)


def of_secure_boot(reports: Sequence[Report]) -> list[Finding]:
    """Name the servers that lack the certificates of 2023. It takes milliseconds for each, so call it in a thread."""
    outdated = {each.vm.uuid: each.vm.name for report in reports for each in report.vms if is_outdated(each)}
    if not outdated:
        return []
    names = ", ".join(sorted(outdated.values())[:_NAMES_MAX])
    if len(outdated) > _NAMES_MAX:
        names += f" and {len(outdated) - _NAMES_MAX} more"
    remedy = "Future boot loaders may not start. Stop each server, and run `ringstead server update-secure-boot NAME`."
    return [Finding("firmware", "secure boot", Status.WARNING, f"certificates of 2023 are missing in {names}", remedy)]


def of_tunnels(names: Mapping[str, str], faults: Mapping[str, TunnelFaults], mtu: int) -> Iterator[Finding]:
    """Yield the findings of a check of the tunnels. `names` and `faults` are by the uuids of the hosts that took part."""
    troubles = []
    for uuid, found in faults.items():
        if silent := sorted(names[each] for each in found.silent if each in faults):
            remedy = (
                "Open the UDP ports of the controller's `vxlan_port` and `lease_port` (4789, 4788) between all hosts."
            )
            troubles.append((uuid, f"no packet arrives from {', '.join(silent)}", remedy))
        if narrow := sorted(names[each] for each in found.only_small if each in faults):
            remedy = "The network between the hosts has a smaller MTU than they have. Make the two equal."
            troubles.append((uuid, f"packets of {mtu} bytes from {', '.join(narrow)} are lost", remedy))
    for uuid, text, remedy in troubles:
        yield Finding("networks", f"tunnels to {names[uuid]}", Status.FAILURE, text, remedy)
    if not troubles and len(faults) > 1:
        yield Finding("networks", "tunnels", Status.OK, f"packets of {mtu} bytes pass between {len(faults)} hosts")


def _bridges(by_host: Mapping[str, Sequence[str]]) -> Iterator[Finding]:
    bridges = sorted({bridge for each in by_host.values() for bridge in each} - {SWITCHED})
    lacking = [name for name, each in by_host.items() if SWITCHED not in each]
    has_overlays = len(lacking) < len(by_host)
    if has_overlays and lacking:
        remedy = "Servers on them do not run there. They need the network agent, and a hypervisor other than Xen."
        yield Finding("networks", "project networks", Status.WARNING, f"not on {', '.join(lacking)}", remedy)
    if not bridges:
        effect = "Overlays have no external access" if has_overlays else "Servers get no NIC"
        remedy = f"{effect}. Create a bridge on each host, and name it in the host's settings."
        yield Finding("networks", "all hosts", Status.WARNING, "no host names a bridge", remedy)
    for bridge in bridges:
        if lacking := [name for name, each in by_host.items() if bridge not in each]:
            remedy = "Servers on it do not run there. Create the bridge there, and name it in the host's settings."
            yield Finding("networks", bridge, Status.WARNING, f"not on {', '.join(lacking)}", remedy)
        else:
            yield Finding("networks", bridge, Status.OK, "a plain bridge, named on every host")
