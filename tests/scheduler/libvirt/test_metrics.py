"""Measurements of libvirt hosts: the arithmetic, and a real host with a domain that has no operating system."""

from __future__ import annotations

from pathlib import Path

import pytest

from scheduler.drivers.hypervisor import Unreachable
from scheduler.drivers.metrics import Load
from scheduler.libvirt.calls.metrics import Counters, Reading
from scheduler.libvirt.controller.verbs.metrics import sample_between
from tests.support.hosts import TestHosts, needs_hosts
from tests.support.waiting import until

MIB = 1 << 20
UUID = "6e1c5b0a-3d1f-4c53-9d55-0c6f5a1f2b77"


def reading(time_s: float, boot: str = "boot", **domains: Counters) -> Reading:
    return Reading(time_s, Counters(boot, 1, {"all": time_s / 2}), domains)


def test_no_difference_is_taken_across_runs_or_devices() -> None:
    """A domain that restarted or arrived has only its memory, and disks that came, went or were reset count for nothing."""
    before = reading(
        100,
        steady=Counters("1", 5, {"all": 1}, read_bytes={"vda": 100, "vdb": 9000, "vdc": 9000}),
        restarted=Counters("2", 5, {"all": 1}),
        left=Counters("3", 5, {"all": 1}),
    )
    after = reading(
        110,
        steady=Counters("1", 6, {"all": 3}, read_bytes={"vda": 200, "vdc": 10, "vdd": 9000}),
        restarted=Counters("4", 6, {"all": 900}),
        arrived=Counters("5", 6, {"all": 900}),
    )
    sample = sample_between(before, after)
    assert (sample.span_s, sample.host) == (10, Load(0.5, 1))
    assert sample.vms == {"steady": Load(0.2, 6, 10), "restarted": Load(None, 6), "arrived": Load(None, 6)}
    for unrelated in (reading(110, "another boot"), reading(100), reading(1000)):
        assert sample_between(before, unrelated) is None


def test_each_disk_has_its_own_rates() -> None:
    """One that is new, was reset, or belongs to another run has none."""
    old, new = {"vda": 100, "vdb": 900}, {"vda": 200, "vdb": 10, "vdc": 50}
    before = reading(100, vm=Counters("1", read_bytes=old, written_bytes=old))
    for run, disks in (("1", {("vm", "vda"): Load(None, None, 10, 0)}), ("2", {})):
        assert sample_between(before, reading(110, vm=Counters(run, read_bytes=new, written_bytes=old))).disks == disks


@needs_hosts
def test_a_guests_own_report_of_memory_counts_only_while_it_is_recent() -> None:
    """Otherwise its memory is what QEMU holds, and at most its size."""
    from scheduler.libvirt.agent.reports.metrics import domain_counters

    stats = {"balloon.current": 100, "balloon.rss": 150, "balloon.usable": 70, "balloon.last-update": 1000}
    assert [domain_counters("1", stats, now_s).memory_bytes for now_s in (1010, 2000)] == [30 << 10, 100 << 10]


@needs_hosts
def test_a_host_counts_only_its_hardware(tmp_path: Path) -> None:
    """Partitions, bridges and guests' NICs repeat traffic, and waiting for a disk is not work."""
    from scheduler.libvirt.agent.reports.metrics import machine_counters

    nics = "".join(f"{name}:7 0 0 0 0 0 0 0 9 0\n" for name in ("  ib0", "  br0", "vif1.0"))
    files = {
        "proc/stat": "cpu  100 100 100 5000 5000 100 100 0 50 0\n",
        "proc/meminfo": "MemTotal: 10 kB\nMemFree: 1 kB\nMemAvailable: 4 kB\n",
        "proc/diskstats": "8 0 sda 1 0 2 0 1 0 4 0\n8 1 sda1 1 0 2 0 1 0 4 0\n",
        "proc/net/dev": f"head\nhead\n{nics}",
        **{f"sys/{name}/device": "" for name in ("block/sda", "class/net/ib0", "class/net/vif1.0")},
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    expected = Counters("boot", 6 << 10, {"all": 5}, {"sda": 1024}, {"sda": 2048}, {"ib0": 7}, {"ib0": 9})
    assert machine_counters("boot", tmp_path) == expected


@needs_hosts
@pytest.mark.cluster
@pytest.mark.slow
async def test_a_real_domains_writes_are_measured_to_the_byte() -> None:
    """After a restart of the domain nothing is counted, and a host without libvirt is Unreachable."""
    with TestHosts(1) as hosts:
        host, disk, xml = hosts[0], hosts.shared / "disk.raw", hosts.shared / "domain.xml"
        disk.write_bytes(bytes(2 * MIB))
        xml.write_text(
            f"<domain type='qemu'><name>probe</name><uuid>{UUID}</uuid><memory unit='MiB'>32</memory>"
            "<os><type>hvm</type></os><devices><disk type='file'><driver type='raw'/>"
            f"<source file='{disk}'/><target dev='vda' bus='virtio'/></disk></devices></domain>"
        )
        host.virsh("create", "--paused", xml)
        async with hosts.running_pool() as pool:
            (facts,) = (await pool.inventory()).hosts
            assert await pool.metrics.sample(facts.uuid) is None
            host.qemu_io("probe", 0, "aio_write 0 1M")
            until(lambda: f"wr_bytes {MIB}" in host.virsh("domblkstat", "probe", "vda"), lambda: "nothing was written")
            sample = await pool.metrics.sample(facts.uuid)
            load = sample.vms[UUID]
            assert load.written_bytes_per_s * sample.span_s == pytest.approx(MIB)
            assert 0 < load.memory_bytes <= 32 * MIB
            assert load.cpus is not None
            assert sample.host.cpus > 0
            assert sample.host.received_bytes_per_s is not None
            host.virsh("destroy", "probe")
            host.virsh("create", "--paused", xml)
            assert (await pool.metrics.sample(facts.uuid)).vms[UUID].cpus is None
            host.kill_libvirt()
            with pytest.raises(Unreachable):
                await pool.metrics.sample(facts.uuid)
