"""Reads the counters of the domains from libvirt, and those of the host from /proc. Nothing runs between two calls."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import libvirt

from scheduler.libvirt.agent.channel import Channel, Handlers
from scheduler.libvirt.agent.host import Host
from scheduler.libvirt.calls.metrics import Counters, ReadCounters, Reading

KIB: Final = 1024
SECTOR_BYTES: Final = 512
"""The unit of /proc/diskstats, whatever a disk's own sectors are."""
GUEST_REPORT_S_MAX: Final = 60
"""libvirt repeats the last report of a balloon driver for ever, also the one from the guest's boot."""
_GROUPS: Final = (
    libvirt.VIR_DOMAIN_STATS_CPU_TOTAL
    | libvirt.VIR_DOMAIN_STATS_BALLOON
    | libvirt.VIR_DOMAIN_STATS_BLOCK
    | libvirt.VIR_DOMAIN_STATS_INTERFACE
)
_FLAGS: Final = libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_ACTIVE | libvirt.VIR_CONNECT_GET_ALL_DOMAINS_STATS_NOWAIT
"""With NOWAIT, a domain that is busy with a job gives fewer figures instead of holding up all others."""


async def read_counters(host: Host, call: ReadCounters, channel: Channel) -> Reading:
    # One at a time: while libvirt hangs, calls must not use up the threads that other work needs.
    async with host.locks["the counters"]:
        read = _read_xen if (await host.machine()).hypervisor == "xen" else _read_qemu
        reading: Reading = await host.libvirt.call(read, host, host.libvirt.connection)
    return reading


def _read_qemu(host: Host, connection: Any) -> Reading:
    found, now_s = connection.getAllDomainStats(_GROUPS, _FLAGS), time.time()
    domains = {domain.UUIDString(): domain_counters(str(domain.ID()), stats, now_s) for domain, stats in found}
    machine = machine_counters(host.identity.boot, Path("/"))
    if host.settings.memory_mib:  # the rest of the machine's memory is not this host's
        machine = replace(machine, memory_bytes=sum(stats.get("balloon.rss", 0) * KIB for _, stats in found))
    return Reading(time.monotonic(), machine, domains)


def _read_xen(host: Host, connection: Any) -> Reading:
    """Read the counters of a Xen host and its domains.

    libxl lacks `getAllDomainStats`, and /proc shows only the control domain's share of CPU and memory.
    """
    domains = {}
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        with suppress(libvirt.libvirtError):  # it has just stopped
            _, _, memory_kib, _, cpu_ns = domain.info()
            domains[domain.UUIDString()] = Counters(str(domain.ID()), memory_kib * KIB, {"all": cpu_ns / 1e9})
    machine = replace(
        machine_counters(host.identity.boot, Path("/")),
        memory_bytes=connection.getInfo()[1] * KIB * KIB - connection.getFreeMemory(),
        cpu_s={each.run: each.cpu_s["all"] for each in domains.values()},
    )
    return Reading(time.monotonic(), machine, domains)


def domain_counters(run: str, stats: Mapping[str, Any], now_s: float) -> Counters:
    """Return a domain's counters from its record of `getAllDomainStats`.

    libvirt counts a NIC's traffic as the guest sees it.
    """

    def by_device(group: str, field: str) -> dict[str, float]:
        prefixes = (f"{group}.{index}" for index in range(stats.get(f"{group}.count", 0)))
        return {
            stats.get(f"{each}.name", each): stats[f"{each}.{field}"] for each in prefixes if f"{each}.{field}" in stats
        }

    return Counters(
        run,
        _used_bytes(stats, now_s),
        {"all": stats["cpu.time"] / 1e9} if "cpu.time" in stats else {},
        by_device("block", "rd.bytes"),
        by_device("block", "wr.bytes"),
        by_device("net", "rx.bytes"),
        by_device("net", "tx.bytes"),
    )


def _used_bytes(stats: Mapping[str, int], now_s: float) -> int | None:
    size_kib, held_kib = stats.get("balloon.current"), stats.get("balloon.rss")
    free_kib = stats.get("balloon.usable", stats.get("balloon.unused"))
    if size_kib is None:
        return None
    if free_kib is not None and now_s - stats.get("balloon.last-update", 0) <= GUEST_REPORT_S_MAX:
        return max(0, size_kib - free_kib) * KIB
    return None if held_kib is None else min(held_kib, size_kib) * KIB


def machine_counters(run: str, root: Path) -> Counters:
    """Read the host's counters from /proc and /sys below `root`.

    Only hardware counts: partitions, bridges and bonds would repeat its traffic.
    """
    ticks = [int(word) for word in (root / "proc/stat").read_text().partition("\n")[0].split()[1:]]
    user, nice, system, _idle, _iowait, irq, softirq = ticks[:7]  # `user` includes the time of guests
    memory_kib = {words[0]: int(words[1]) for words in _rows(root / "proc/meminfo")}
    disks = [
        words
        for words in _rows(root / "proc/diskstats")
        if _is_hardware(root / "sys/block", words[2].replace("/", "!"))
    ]
    interfaces = {
        name.strip(): numbers.split()
        for name, _, numbers in (line.rpartition(":") for line in (root / "proc/net/dev").read_text().splitlines()[2:])
    }
    # A host in a network namespace has no hardware. Its uplink is a veth, named as a NIC is.
    nics = [name for name in interfaces if _is_hardware(root / "sys/class/net", name)]
    nics = nics or [name for name in interfaces if name.startswith(("eth", "en"))]
    return Counters(
        run,
        (memory_kib["MemTotal:"] - memory_kib["MemAvailable:"]) * KIB,
        {"all": (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")},
        {words[2]: int(words[5]) * SECTOR_BYTES for words in disks},
        {words[2]: int(words[9]) * SECTOR_BYTES for words in disks},
        {name: int(interfaces[name][0]) for name in nics},
        {name: int(interfaces[name][8]) for name in nics},
    )


def _rows(path: Path) -> list[list[str]]:
    return [line.split() for line in path.read_text().splitlines()]


def _is_hardware(folder: Path, name: str) -> bool:
    """Return whether a disk or NIC under /sys is hardware. The NICs of Xen's guests have a device too."""
    return (folder / name / "device").exists() and not name.startswith("vif")


HANDLERS: Final[Handlers] = {ReadCounters: read_counters}
