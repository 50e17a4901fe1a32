"""The findings of `pool check` on a host's operating system: firewall, AppArmor, NFS, drives of keys and host UUID. Pure.

Invariant: a warning or failure is gone once its remedy is applied.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from ringstead_common.counts import count_text
from scheduler.drivers.checks import Finding, Status
from scheduler.libvirt.calls.checks import Confinement, DroppedTraffic, Firewall, Inspection, KeyDrive
from scheduler.libvirt.network_needs import IPTABLES

_TRUST_COMMANDS: Final = {
    "ufw": "ufw allow from {}",
    "firewalld": "firewall-cmd --permanent --zone=trusted --add-source={} && firewall-cmd --reload",
}
"""The commands that admit another machine, for firewalls that close a host's ports by default."""


def of_system(name: str, seen: Inspection) -> Iterator[Finding]:
    """The findings for one host. One of release 0.3 reports none of this."""
    if seen.confinement is not None:
        yield _confinement(name, seen.confinement)
    for storage in seen.on_nfs3:
        text = "NFSv3 keeps a dead host's locks, so its servers cannot restart elsewhere"
        remedy = "Mount it with vers=4.1 or later, whose locks expire."
        yield Finding("storage", f"{storage} on {name}", Status.WARNING, text, remedy)
    if seen.key_drives:
        yield _key_drives(f"keys on {name}", seen.key_drives)
    if seen.firewall is not None:
        yield from _firewall(f"firewall of {name}", seen.firewall)


def _key_drives(subject: str, keys: Sequence[KeyDrive]) -> Finding:
    """Return the finding on whether one drive holds both a key and data."""
    if shared := [each for each in keys if each.folders]:
        files = " and ".join(each.key_file for each in shared)
        drives = sorted({drive for each in shared for drive in each.drives})
        where = f"the drive {', '.join(drives)}" if drives else "a file system"
        first, *others = dict.fromkeys(folder for each in shared for folder in each.folders)
        data = f"{first} and {count_text(len(others), 'other folder')}" if others else first
        text = f"{where} holds both {files} and data ({data}), so encryption does not protect it"
        remedy = "Keep the keys on a drive without data, or on LUKS: see docs/operation/luks.md."
        return Finding("storage", subject, Status.WARNING, text, remedy)
    if not all(each.is_known for each in keys):
        return Finding("storage", subject, Status.SKIPPED, "the kernel does not show the drives of keys and data")
    return Finding("storage", subject, Status.OK, "no drive holds both a readable key and data")


def _confinement(name: str, seen: Confinement) -> Finding:
    subject = f"{'SELinux' if seen.model == 'selinux' else 'AppArmor'} on {name}"
    if not seen.model:
        text = "guests are not confined: one that breaks out of QEMU can read the others' disks"
        remedy = 'Enable AppArmor, set security_driver = "apparmor" in /etc/libvirt/qemu.conf, and restart libvirt.'
    elif seen.missing_rules:
        text = "QEMU may not use the sockets of live migrations or of disks on the ring"
        rules = " and ".join(f"`{each}`" for each in seen.missing_rules)
        remedy = f"Add {rules} to /etc/apparmor.d/local/abstractions/libvirt-qemu. Then stop and start running servers."
    elif seen.unconfined_count:
        text = f"running servers that are not confined: {seen.unconfined_count}"
        remedy = "Stop and start them. If /etc/libvirt/qemu.conf sets security_default_confined = 0, remove that first."
    else:
        return Finding("permissions", subject, Status.OK, "guests are confined")
    return Finding("permissions", subject, Status.WARNING, text, remedy)


def _firewall(subject: str, seen: Firewall) -> Iterator[Finding]:
    who = f" ({', '.join(seen.managers)})" if seen.managers else ""
    if seen.problem:
        yield Finding("networks", subject, Status.SKIPPED, f"it may filter bridged traffic; not tested: {seen.problem}")
    elif not seen.dropped:
        yield Finding("networks", subject + who, Status.OK, "it lets bridged traffic pass")
    for each in seen.dropped:
        versions = " and ".join(f"IPv{version}" for version in each.ip_versions)
        text = f"it {'drops' if each.is_certain else 'may drop'} guests' {versions} packets on {each.bridge}"
        text += ": test packets from an address outside your subnets were lost"
        status = Status.FAILURE if each.is_certain and 4 in each.ip_versions else Status.WARNING
        yield Finding("networks", subject + who, status, text, _bridge_remedy(each, seen.managers))


def _bridge_remedy(dropped: DroppedTraffic, managers: Sequence[str]) -> str:
    """Say how to stop the firewall from dropping a bridge's traffic.

    Docker can switch the setting on again when it starts, so it gets a rule.
    """
    bridge, programs = dropped.bridge, [IPTABLES[version] for version in dropped.ip_versions]
    settings = " ".join(f"net.bridge.bridge-nf-call-{each}=0" for each in programs)
    remedy = f"Run `sysctl -w {settings}` there, and keep that in /etc/sysctl.d."
    if dropped.has_own_option:
        return f"{remedy} Also run `ip link set {bridge} type bridge nf_call_iptables 0 nf_call_ip6tables 0`."
    if "ufw" in managers:
        return f"{remedy} Or run `ufw route allow in on {bridge} out on {bridge}`."
    if "Docker" in managers:
        rules = "; ".join(f"{each} -I FORWARD -i {bridge} -o {bridge} -j ACCEPT" for each in programs)
        return f"{remedy} Docker may undo that; if so, run `{rules}` at each boot."
    return remedy


def of_closed_ports(name: str, firewall: Firewall | None, closed: Mapping[str, Sequence[str]]) -> Finding:
    """Return the finding on whether the other hosts reach a host's ports.

    `closed` has the services of this host that the host at each address can't connect to.
    """
    subject = f"ports of {name}"
    if not (sources := sorted(address for address, each in closed.items() if each)):
        return Finding("networks", subject, Status.OK, "the other hosts reach its agent and disk service")
    targets = sorted({target for each in closed.values() for target in each})
    remedy = "Open these ports in the firewalls between the hosts, and see in `ringstead status` that the services run."
    if managers := _TRUST_COMMANDS.keys() & (firewall.managers if firewall else ()):
        command = _TRUST_COMMANDS[min(managers)].format(sources[0])
        remedy = f"Run `{command}` there, and the same for each address of every node."
    return Finding(
        "networks", subject, Status.FAILURE, f"{', '.join(sources)} cannot reach {', '.join(targets)}", remedy
    )


def of_host_uuids(uuids: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a warning for each group of hosts with the same UUID.

    `uuids` are libvirt's, by host name. Cloned machines and some mainboards share one.
    """
    for uuid in sorted(set(uuids.values()) - {""}):
        if len(names := sorted(name for name, each in uuids.items() if each == uuid)) > 1:
            text = "they have the same host UUID, so libvirt refuses to migrate between them"
            remedy = "Give each its own host_uuid, from `uuidgen`, in /etc/libvirt/libvirtd.conf, and restart libvirt."
            yield Finding("hypervisors", ", ".join(names), Status.WARNING, text, remedy)
