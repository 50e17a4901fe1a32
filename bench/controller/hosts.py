"""One process that answers as the agents of all hosts, without libvirt, QEMU or disks.

    python -m bench.controller.hosts DATA FIRST_PORT

The wire, TLS and the making of reports are the product's. What a call does is a few lines here, and the ring is one table.
Each running guest writes all the time, so its disks grow. The process prints a line for each guest that it starts.
SIGUSR1 cuts the power of the first host. SIGTERM saves the hosts' state, with that host booted again.
"""

from __future__ import annotations

import gc
import signal
import sys
import time
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

import trio

from bench.controller.site import ZONE_COUNT, HostState, SimulatedHosts
from ringstead.settings.cluster_key import load_cluster_key
from ringstead.settings.hosts_file import write_hosts
from ringstead.settings.wire_tls import client_context, server_context
from scheduler.drivers.hypervisor import HostFacts, HypervisorError, PowerAction, PowerState, Refused, SrFacts
from scheduler.drivers.replication import RING, RING_SR, CopyFacts, CopyState, Replication
from scheduler.drivers.stalls import Ending
from scheduler.libvirt import marks
from scheduler.libvirt.agent.channel import Channel, answer
from scheduler.libvirt.agent.relay import relay_plan
from scheduler.libvirt.calls import disks, networks, ring, servers, takeover
from scheduler.libvirt.calls.host import AwaitChange, Describe, DescribeChanges, ReportChanges
from scheduler.libvirt.calls.marks import ReadMarks, WriteMarks
from scheduler.libvirt.calls.metrics import Counters, ReadCounters, Reading
from scheduler.libvirt.calls.nics import SetNics
from scheduler.libvirt.model import Disk, Nic, Report, Slot, SrReport, VmReport, device_name
from scheduler.libvirt.report_changes import Reporter, Share
from scheduler.libvirt.ring_disks.peers import SILENCE_S
from scheduler.libvirt.wire import Access, Call, KeptConnections

STATE_FILE: Final = "bench-hosts.pickle"
HOSTS_FILE: Final = "bench-hosts.toml"
READY: Final = "the hosts listen"
STARTED: Final = "started"
"""Begins the line about a guest. Its id and the monotonic time follow."""
GIB: Final = 1 << 30
MEMORY_BYTES: Final = 256 * GIB
STORE_BYTES: Final = 8192 * GIB
OVERHEAD_BYTES: Final = 64 << 20
WRITTEN_BYTES_PER_S: Final = 1 << 20
"""To each disk of a running guest."""
GROWTH_S: Final = 5
"""How often a disk service measures a disk."""
START_S: Final = 1.0
"""How long QEMU takes to start."""


@dataclass(frozen=True)
class ApplyPlan(Call[networks.NetworkStatus]):
    """The product's call without the plan. Decoding that for every host would take most of this process's time."""

    changes = False
    keeps_connection = True

    base: int = 0
    serial: int = 0
    digest: int = 0


Handler = Callable[["Host", Any, Channel], Awaitable[Any]]
HANDLERS: Final[dict[type[Call[Any]], Handler]] = {networks.RelayPlan: relay_plan}


def _handles(*kinds: type[Call[Any]]) -> Callable[[Handler], Handler]:
    def register(handler: Handler) -> Handler:
        HANDLERS.update(dict.fromkeys(kinds, handler))
        return handler

    return register


class Ring:
    """The disks of all hosts."""

    def __init__(self, site: SimulatedHosts) -> None:
        self.disks = site.disks
        self.hosts: list[Host] = []
        self.silent_since_s: dict[str, float] = {}
        """By the uuid of each host without power."""
        self.away: set[str] = set()
        """The stores that the other hosts have given up on."""
        self.listed: dict[str, Disk] = {}
        """By id: each disk as a disk service lists it. Only its holder sees it grow."""
        self.near = defaultdict[str, dict[str, None]](dict)
        """By the uuid of a host: the ids of the disks that it holds, or has a copy of."""
        self.virtual_bytes = sum(disk.size_bytes for disk in self.disks.values())
        """The sum of all disks, which every agent reports."""
        self._host_of = {state.sr: state.uuid for state in site.hosts}
        self._began_s = time.monotonic()
        for disk in list(self.disks.values()):
            self.put(disk)

    def written_bytes(self) -> int:
        """How much each disk holds by now, if it is that large."""
        return GIB + int(time.monotonic() - self._began_s) // GROWTH_S * GROWTH_S * WRITTEN_BYTES_PER_S

    def grow(self, disk_id: str) -> None:
        """Bring the figures of a listed disk up to date."""
        disk = self.disks[disk_id]
        if self.listed[disk_id].used_bytes != min(self.written_bytes(), disk.size_bytes):
            self._list(disk)

    def _list(self, disk: Disk) -> None:
        used_bytes = min(self.written_bytes(), disk.size_bytes)
        states = ((sr, CopyState.AWAY if sr in self.away else CopyState.CURRENT) for sr in disk.copies)
        copies = tuple(CopyFacts(sr, state, used_bytes=used_bytes) for sr, state in states)
        replication = Replication(disk.uuid, copies, has_checksums=True)
        self.listed[disk.disk_id] = replace(disk, copies=(), used_bytes=used_bytes, replication=replication)

    def put(self, disk: Disk) -> None:
        """Store a disk's record."""
        old = self.disks.get(disk.disk_id)
        self.virtual_bytes += disk.size_bytes - (old.size_bytes if old else 0)
        self.disks[disk.disk_id] = disk
        self._list(disk)
        for host in (disk.holder, *map(self._host_of.__getitem__, disk.copies)):
            self.near[host][disk.disk_id] = None
        self._announce(disk)

    def remove(self, disk_id: str) -> None:
        """Delete a disk, if it exists."""
        if disk := self.disks.pop(disk_id, None):
            self.virtual_bytes -= disk.size_bytes
            self._announce(disk)
            del self.listed[disk_id]
            for ids in self.near.values():
                ids.pop(disk_id, None)

    def _announce(self, disk: Disk) -> None:
        for host in self.hosts:
            if Share(host.uuid, frozenset({host.sr}), frozenset()).has(self.listed[disk.disk_id]):
                host.changed()
            else:
                host.list_changed()

    async def cut_power(self, host: Host) -> None:
        """The other hosts notice it after their usual patience."""
        host.has_power = False
        host.state.running.clear()
        host.state.boot += 1
        self.silent_since_s[host.uuid] = time.monotonic()
        for scope in host.connections:
            scope.cancel()
        await trio.sleep(SILENCE_S)
        self.away.add(host.sr)
        for disk_id in self.near[host.uuid]:
            self._list(self.disks[disk_id])
        for other in self.hosts:
            other.changed()


class Host:
    """One agent."""

    def __init__(self, state: HostState, ring_: Ring, access: Access) -> None:
        self.state, self.ring, self.access = state, ring_, access
        self.name, self.uuid, self.sr = state.name, state.uuid, state.sr
        self.has_power = True
        self.kept = KeptConnections()
        self.connections: set[trio.CancelScope] = set()
        self.reporter = Reporter(uuid.uuid4().hex)
        self.generation = self.share_generation = uuid.uuid4().hex
        self.lists_all = False
        """Until a caller wants the list, its reporter gets only the disks near it. That keeps this process cheap."""
        self.config_digest = state.config.digest if state.config else ""
        self.next_change = trio.Event()

    def error_of(self, error: OSError) -> HypervisorError:
        """See `Answering`."""
        return Refused(str(error))

    def changed(self) -> None:
        """See `Answering`."""
        self.share_generation = str(time.time_ns())
        self.list_changed()

    def list_changed(self) -> None:
        """Like `changed`, for disks outside its share."""
        self.generation = f"{time.time_ns()} all"
        self.next_change.set()
        self.next_change = trio.Event()

    async def serve(self, stream: trio.abc.Stream) -> None:
        """Without power, the connection stays open and silent."""
        if self.has_power:
            with trio.CancelScope() as scope:
                self.connections.add(scope)
                await answer(self, HANDLERS, stream)
            self.connections.remove(scope)
        if not self.has_power:
            await trio.sleep(60)

    def report(self) -> Report:
        """All that it holds."""
        state, address = self.state, f"127.1.{self.state.number // 250}.{1 + self.state.number % 250}"
        taken_bytes = sum(state.vms[key].memory_bytes + OVERHEAD_BYTES for key in state.running)
        facts = HostFacts(
            state.uuid, state.name, address, MEMORY_BYTES, MEMORY_BYTES - taken_bytes, 0, 64, enabled=True, live=True
        )
        vms = tuple(
            VmReport(vm, PowerState.RUNNING, OVERHEAD_BYTES)
            if key in state.running
            else VmReport(vm, PowerState.HALTED, OVERHEAD_BYTES, ending=Ending.FAILURE)
            for key, vm in state.vms.items()
        )
        return Report(
            replace(facts, zone=state.zone, booted_s=float(state.boot), hypervisor="kvm"),
            str(state.boot),
            self.generation,
            bridges=(networks.SWITCHED,),
            srs=self._storage(),
            vms=vms,
            ring_address=f"{address}:6400",
            ring_config=self.config_digest,
            knows_checksums=True,
            knows_changes=True,
        )

    def _storage(self) -> tuple[SrReport, ...]:
        ring_, state = self.ring, self.state
        for slot in (slot for key in state.running for slot in state.vms[key].slots):
            ring_.grow(slot.disk_id)
        near, written_bytes = ring_.near[self.uuid], ring_.written_bytes()
        used_bytes = sum(min(written_bytes, ring_.disks[key].size_bytes) for key in near)
        directory = SrFacts(self.sr, state.name, "dir", False, STORE_BYTES, used_bytes, 0, frozenset(), thin=True)
        if state.config is None:
            return (SrReport(directory),)
        listed = tuple(ring_.listed.values() if self.lists_all else map(ring_.listed.__getitem__, near))
        facts = SrFacts(RING_SR, RING, RING, True, 0, 0, ring_.virtual_bytes, frozenset(), thin=True)
        return SrReport(directory), SrReport(facts, listed, is_usable=True)


@_handles(Describe)
async def _describe(host: Host, call: Describe, channel: Channel) -> Report:
    host.lists_all = True
    return host.report()


@_handles(DescribeChanges)
async def _describe_changes(host: Host, call: DescribeChanges, channel: Channel) -> ReportChanges:
    host.lists_all |= call.wants_list
    generation = host.generation if call.wants_list else host.share_generation
    return host.reporter.answer(call, replace(host.report(), generation=generation))


@_handles(AwaitChange)
async def _await_change(host: Host, call: AwaitChange, channel: Channel) -> bool:
    with trio.move_on_after(call.wait_s):
        while call.generation in (host.generation, host.share_generation):
            await host.next_change.wait()
        return True
    return False


@_handles(ReadMarks, WriteMarks)
async def _marks(host: Host, call: ReadMarks | WriteMarks, channel: Channel) -> tuple[marks.MarkEntry, ...]:
    if isinstance(call, WriteMarks):
        host.state.marks = marks.applied(host.state.marks, call.change)
    return host.state.marks


@_handles(ring.ConfigureRing)
async def _configure_ring(host: Host, call: ring.ConfigureRing, channel: Channel) -> None:
    host.state.config, host.config_digest = call.config, call.config.digest


@_handles(ring.ReadRingConfig)
async def _read_ring_config(host: Host, call: ring.ReadRingConfig, channel: Channel) -> ring.RingConfig | None:
    return host.state.config


@_handles(ring.ListSilentHosts)
async def _list_silent_hosts(host: Host, call: ring.ListSilentHosts, channel: Channel) -> ring.SilentHosts:
    silent_s = {key: time.monotonic() - since_s for key, since_s in host.ring.silent_since_s.items()}
    silent_s = {key: each for key, each in silent_s.items() if each >= SILENCE_S}
    heard = tuple(store.host for store in host.state.config.stores if store.host not in silent_s)  # type: ignore[union-attr]
    return ring.SilentHosts(ZONE_COUNT, heard, silent_s, ())


@_handles(ApplyPlan)
async def _apply_plan(host: Host, call: ApplyPlan, channel: Channel) -> networks.NetworkStatus:
    state = host.state
    is_accepted = not call.serial or call.base == state.plan_serial
    if call.serial and is_accepted:
        state.plan_serial, state.plan_digest = call.serial, call.digest
    status = networks.NetworkStatus(state.plan_serial, is_accepted, underlay_mtu=1500, digest=state.plan_digest)
    return replace(status, has_node_filter=True, has_store_relay=True)


@_handles(ReadCounters)
async def _read_counters(host: Host, call: ReadCounters, channel: Channel) -> Reading:
    now_s, state = time.monotonic(), host.state

    def counters(devices: list[str]) -> Counters:
        disk_bytes, nic_bytes = dict.fromkeys(devices, now_s * WRITTEN_BYTES_PER_S), {"nic": now_s * 1000}
        return Counters(str(state.boot), GIB, {"": now_s / 4}, disk_bytes, disk_bytes, nic_bytes, nic_bytes)

    running = (state.vms[key] for key in state.running)
    domains = {vm.uuid: counters([device_name(slot.position) for slot in vm.slots]) for vm in running}
    return Reading(now_s, counters(["sda"]), domains)


@_handles(servers.BeginVm)
async def _begin_vm(host: Host, call: servers.BeginVm, channel: Channel) -> bool:
    return host.state.vms.setdefault(call.vm.server_id, replace(call.vm, unfinished=True)).unfinished


@_handles(disks.MakeDisk)
async def _make_disk(host: Host, call: disks.MakeDisk, channel: Channel) -> Disk:
    """Every image counts as cached."""
    if call.upload is not None:
        async for _ in channel.pieces():
            pass
    disk = replace(call.disk, size_bytes=call.disk.size_bytes or 1 << 20)
    host.ring.put(disk)
    return host.ring.listed[disk.disk_id]


@_handles(servers.FinishVm)
async def _finish_vm(host: Host, call: servers.FinishVm, channel: Channel) -> None:
    host.state.vms[call.server_id] = replace(host.state.vms[call.server_id], unfinished=False)


@_handles(servers.Attach)
async def _attach(host: Host, call: servers.Attach, channel: Channel) -> None:
    vm = host.state.vms[call.server_id]
    if vm.slot_of(call.disk_id) is None:
        host.ring.put(replace(host.ring.disks[call.disk_id], holder=host.uuid, attached_to=vm.server_id))
        host.state.vms[vm.server_id] = replace(vm, slots=(*vm.slots, Slot(len(vm.slots), call.disk_id, call.sr)))


@_handles(servers.SetLimits)
async def _set_limits(host: Host, call: servers.SetLimits, channel: Channel) -> None:
    if (disk := host.ring.disks[call.disk_id]).limits != call.limits:
        host.ring.put(replace(disk, limits=call.limits))


@_handles(SetNics)
async def _set_nics(host: Host, call: SetNics, channel: Channel) -> None:
    nics = tuple(Nic(position, bridge, mac, managed=True) for position, (mac, bridge) in enumerate(call.wanted))
    host.state.vms[call.server_id] = replace(host.state.vms[call.server_id], nics=nics)


@_handles(servers.Power)
async def _power(host: Host, call: servers.Power, channel: Channel) -> None:
    if call.action is not PowerAction.START:
        host.state.running.discard(call.server_id)
    elif call.server_id not in host.state.running:
        print(STARTED, call.server_id, time.monotonic(), flush=True)
        await trio.sleep(START_S)
        host.state.running.add(call.server_id)


@_handles(servers.DestroyVm, takeover.Forget)
async def _remove_vm(host: Host, call: servers.DestroyVm | takeover.Forget, channel: Channel) -> None:
    host.state.running.discard(call.server_id)
    vm = host.state.vms.pop(call.server_id, None)
    for slot in vm.media if vm and isinstance(call, servers.DestroyVm) else ():
        if (disk := host.ring.disks[slot.disk_id]).server_id:
            host.ring.remove(disk.disk_id)
        else:
            host.ring.put(replace(disk, holder="", attached_to=""))


@_handles(disks.DeleteDisk)
async def _delete_disk(host: Host, call: disks.DeleteDisk, channel: Channel) -> None:
    host.ring.remove(call.disk_id)


@_handles(takeover.TakeOver)
async def _take_over(host: Host, call: takeover.TakeOver, channel: Channel) -> None:
    for disk in (host.ring.disks[slot.disk_id] for slot in call.vm.media):
        host.ring.put(replace(disk, holder=host.uuid, epoch=disk.epoch + 1))
    host.state.vms[call.vm.server_id] = call.vm


@_handles(takeover.Probe)
async def _probe(host: Host, call: takeover.Probe, channel: Channel) -> bool:
    """The controller asks only about a host that is silent, and such a host has no power here."""
    return False


async def serve(data: Path, first_port: int) -> None:
    """Serve until SIGTERM. With port 0 the kernel chooses each one."""
    site, key_file = SimulatedHosts.load(data / STATE_FILE), data / "cluster.key"
    access, tls = Access(load_cluster_key(key_file), client_context(key_file)), server_context(key_file)
    assert tls is not None
    ring_, addresses = Ring(site), {}
    ring_.hosts = [Host(state, ring_, access) for state in site.hosts]
    gc.freeze()
    with trio.open_signal_receiver(signal.SIGUSR1, signal.SIGTERM) as signals:
        async with trio.open_nursery() as nursery:
            for index, host in enumerate(ring_.hosts):
                (listener,) = await trio.open_tcp_listeners(first_port and first_port + index, host="127.0.0.1")
                addresses[host.name] = f"127.0.0.1:{listener.socket.getsockname()[1]}"
                listeners = [trio.SSLListener(listener, tls, https_compatible=True)]
                nursery.start_soon(trio.serve_listeners, host.serve, listeners)
                nursery.start_soon(host.kept.run)
            write_hosts(data / HOSTS_FILE, addresses)
            print(READY, flush=True)
            async for number in signals:
                if number == signal.SIGTERM:
                    break
                nursery.start_soon(partial(ring_.cut_power, ring_.hosts[0]))
            nursery.cancel_scope.cancel()
    site.save(data / STATE_FILE)


if __name__ == "__main__":
    trio.run(serve, Path(sys.argv[1]), int(sys.argv[2]))
