"""The simulated cluster: machines with their disks and clocks, and the processes that run on them.

Each machine has one device and three kinds of processes, all of the code that runs in production: `storage` (a device and
its server), `keeper` (all daemons of a node) and, on some, `proxy` (the object store). Some proxies read the device of
their machine directly, others only over the wire. A process that is killed is started again by whoever killed it;
one that ends by itself is a fault of the product.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import cached_property, lru_cache, partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, TypeVar

import trio

from proxy.identity.identity import Identity
from proxy.s3.app import S3App
from proxy.s3.body.checksums import HashLane, HashPool
from proxy.s3.settings import S3Settings
from proxy.sites.link_run import SiteSettings
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.sites.transport import Transport
from proxy.store.encryption.sealing import Sealer
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from proxy.swift.app import SwiftApp
from proxy.swift.settings import SwiftSettings
from replicator.daemons.aborter import AborterSettings
from replicator.daemons.auditor import AuditorSettings
from replicator.daemons.collector import CollectorSettings
from replicator.daemons.converter import ConverterSettings
from replicator.daemons.expirer import ExpirerSettings
from replicator.daemons.lifecycle import LifecycleSettings
from replicator.daemons.reaper import ReaperSettings
from replicator.daemons.rebuilder import RebuilderSettings
from replicator.daemons.reclaimer import ReclaimSettings
from replicator.daemons.replicator import ReplicatorSettings
from replicator.daemons.updater import UpdaterSettings
from replicator.memory import Memory
from replicator.peers import Peers
from ring.builder.new_ring import build_ring
from ring.generations import finish, install
from ring.moves import MoveOrders
from ring.ring import Ring
from ring.topology import Device as RingDevice
from ringstead.rings.files import RingFiles
from ringstead.rings.following import RingFollower
from ringstead.rings.spread import sources_of
from ringstead.services.daemons.assembly import DaemonSettings, make_mirror, make_store_daemons
from ringstead.settings.isolation import daemon_runs
from storage_node.cluster_time import MajorityClock
from storage_node.device.device import Device
from storage_node.device.reads.reader import LocalReader
from storage_node.errors import DeviceError
from storage_node.server.server import StorageServer
from storage_node.wire.settings import ClientSettings
from tests.sim.disk import MachineDisk, SimDisk
from tests.sim.interruptions import Interruption
from tests.sim.network import Network
from tests.sim.shape import Shape
from tests.sim.world import BASE_S, Process, Violation, World, wall_clock
from tests.support.moved_groups import unequal

T = TypeVar("T")
CLUSTER_KEY = b"k" * 32
MASTER_KEY = b"m" * 32
PROJECT = "sim"
ACCOUNT = f"AUTH_{PROJECT}"
RING_SEED = 5
PORT = 6200
FINISH_S = 300.0
"""A dead process is gone after this, however slow its machine is."""
CLIENT = ClientSettings(ping_s=10.0)
"""Pings every five seconds would be most of what the simulator does."""


class Lost(Exception):
    """The proxy died with the request in its hands: whether it was done is not known."""


@lru_cache(maxsize=64)
def ring_of(count: int, zones: int, part_power: int, epoch: int = 1, drained: int = -1, balances: bool = False) -> Ring:
    """A ring of equal devices, one a machine; `drained` is one that holds nothing. See `Shape.balances`."""
    devices = [
        RingDevice(i, 1, i % zones + 1, f"10.0.0.{i + 1}", PORT, f"d{i}", 0.0 if i == drained else 100.0)
        for i in range(count)
    ]
    ring = build_ring(unequal(devices) if balances else devices, part_power, min(3, count), RING_SEED, epoch=epoch)
    return ring.changed(balanced_groups=epoch % 2 == 0) if balances else ring


class Machine:
    """One machine: what survives its processes."""

    def __init__(self, cluster: SimCluster, number: int) -> None:
        self._world = world = cluster.world
        self.number = number
        self.shape = cluster.shape
        self.name = f"m{number}"
        self.address = f"10.0.0.{number + 1}:{PORT}"
        self.up = True
        self.skew_us = 0
        self.ahead_us_max = 0
        """The most that its clock was ever ahead."""
        self.path = cluster.folder / self.name
        self.disk = MachineDisk(self.path, world.stream(f"disk {number}"))
        self.ring_file = self.path / "ring"
        self.device_name = f"d{number}"
        self.device_path = self.path / self.device_name
        self.processes: dict[str, Process] = {}
        self.device: Device | None = None
        self.wall_us = wall_clock(world, lambda: self.skew_us)

    def __repr__(self) -> str:
        return self.name

    @property
    def readable_device(self) -> Device | None:
        """Its device, unless that is closed or its process was killed. A killed process closes it a moment later."""
        process = self.processes.get("storage")
        return self.device if process is not None and process.alive else None

    def clock(self, writer: int) -> MajorityClock:
        """The clock of one of its processes."""
        return MajorityClock(writer, self.wall_us, lambda: int((BASE_S + self._world.now_s) * 1e6))

    def set_skew(self, skew_us: int) -> None:
        """Let its clock jump."""
        self.skew_us = skew_us
        self.ahead_us_max = max(self.ahead_us_max, skew_us)

    def thread_s(self) -> float:
        """What work in threads takes longer than usual."""
        return self.disk.slow_s


class InlineHashes(HashPool):
    """Hashes bodies without threads."""

    def lane(self) -> HashLane:
        """See HashPool."""
        return HashLane(None)


class Proxy:
    """A proxy process's inside, while it runs."""

    def __init__(self, process: Process, cluster: Cluster, store: ObjectStore, nursery: trio.Nursery) -> None:
        self.process = process
        self.cluster = cluster
        self.store = store
        self._nursery = nursery

    @cached_property
    def identity(self) -> Identity:
        """Its users."""
        return Identity(
            self.store,
            CLUSTER_KEY,
            self._wall_s,
            monotonic=trio.current_time,
            random_bytes=self.process.random_bytes,
            stale_s=self.process.machine.shape.stale_s,
        )

    @cached_property
    def s3(self) -> S3App:
        """Its S3 application."""
        process = self.process
        settings = S3Settings(
            completion_s_max=process.machine.shape.claim_s, lifecycle_day_s=process.machine.shape.day_s
        )
        return S3App(
            self.store,
            self.identity,
            settings,
            pool=InlineHashes(),
            now_us=self.store.now_us,
            random_bytes=process.random_bytes,
        )

    @cached_property
    def swift(self) -> SwiftApp:
        """Its Swift application."""
        return SwiftApp(self.store, self.identity, SwiftSettings(allow_open_expired=True), self._wall_s)

    def _wall_s(self) -> float:
        return self.store.now_us() / 1e6

    async def call(self, function: Callable[[ObjectStore], Awaitable[T]]) -> T:
        """Have the proxy do something. Raises what that raises, or Lost."""
        answer: list[T] = []
        error: list[Exception] = []
        done = trio.Event()

        async def serve() -> None:
            try:
                answer.append(await function(self.store))
            except Exception as raised:
                error.append(raised)
            finally:
                done.set()

        if not self.process.alive:
            raise Lost
        self._nursery.start_soon(serve)
        await done.wait()
        if answer and self.process.alive:
            return answer[0]
        if error and self.process.alive:
            raise error[0]
        raise Lost

    @property
    def newest_stamp(self) -> int:
        """No timestamp that this proxy made so far is later."""
        return self.cluster.clock.latest


class SimCluster:
    """All machines of a run."""

    is_copy = False
    """It was opened from a copy of another cluster's folder."""

    def __init__(self, world: World, shape: Shape) -> None:
        self.world = world
        self.shape = shape
        memory = "/dev/shm" if Path("/dev/shm").is_dir() else None
        self.folder = Path(tempfile.mkdtemp(prefix="sim-", dir=memory))
        self.ring = self.first_ring()
        """The newest."""
        self.net = Network(world)
        self.machines: list[Machine] = []
        self._by_address: dict[str, Machine] = {}
        for number in range(shape.machines):
            self.add_machine(number)
        self.beside: list[Callable[[], Awaitable[None]]] = []
        """What runs beside the cluster: canaries."""
        self.patches = ExitStack()
        """What a workload has replaced for the whole run, healing included."""
        self.master_keys = [MASTER_KEY]
        self.faulty = False
        """Faults come and go."""
        self.proxies: dict[int, Proxy] = {}
        self.keepers: dict[int, Keeper] = {}
        self.wan: Transport
        """The way to every remote. A workload that adds one sets it."""

    def first_ring(self) -> Ring:
        """The ring of the new cluster."""
        shape = self.shape
        if shape.moves and shape.balances:
            return ring_of(shape.machines, shape.zones, shape.part_power, balances=True)
        return ring_of(shape.machines, shape.zones, shape.part_power, drained=shape.machines - 1 if shape.moves else -1)

    def add_machine(self, number: int) -> Machine:
        """One more machine, with the newest ring. It has no device yet, and nothing runs on it."""
        machine = Machine(self, number)
        machine.disk.on_last_call = self._died_in_a_call
        machine.disk.noted = lambda kind: self.world.counts.update((f"fault: {kind}",))
        machine.ring_file.write_bytes(self.ring.dumps())
        self.machines.append(machine)
        self._by_address[machine.address] = machine
        return machine

    def make_device(self, machine: Machine, *, replacement: bool = False) -> None:
        """Make an empty device on a machine. A `replacement` stands for one that held data."""
        maker = Process(self.world, f"make {machine}{' again' * replacement}", machine)
        Device.create(
            machine.device_path,
            machine.device_name,
            disk=SimDisk(machine.disk, maker),
            random_bytes=maker.random_bytes,
            filling=True,
            replacement=replacement,
        )
        maker.alive = False

    def sites(self, store: ObjectStore) -> Sites:
        """The remotes and links, for one process."""
        return Sites(store, Sealer(CLUSTER_KEY, SEALING_PURPOSE), lambda _: self.wan)

    def remove(self) -> None:
        """Throw all of it away."""
        self.patches.close()
        shutil.rmtree(self.folder, ignore_errors=True)

    # ----------------------------------------------------------------------------------------------------------- starting

    async def start(self) -> None:
        """Make the devices and start everything."""
        for machine in self.machines:
            self.make_device(machine)
        await self.boot()

    async def boot(self) -> None:
        """Start everything, and wait until the proxies reach all devices."""
        for machine in self.machines:
            self.start_all(machine)
        for function in self.beside:
            self.world.nursery.start_soon(function)
        deadline_s = self.world.now_s + FINISH_S
        while not all(
            replica.client.connected
            for proxy in self.proxies.values()
            for replica in proxy.store.cluster.replicas.values()
        ) or len(self.proxies) < len(self.shape.direct):
            if self.world.now_s > deadline_s:
                raise Violation("the cluster does not come up")
            await trio.sleep(0.1)

    def start_all(self, machine: Machine) -> None:
        """Start whatever does not run there."""
        for kind in self.kinds(machine):
            if kind not in machine.processes:
                self.start_process(machine, kind)

    def kinds(self, machine: Machine) -> list[str]:
        """The processes that belong on a machine."""
        return ["storage", "keeper", *(["proxy"] if machine.number < len(self.shape.direct) else [])]

    def start_process(self, machine: Machine, kind: str) -> None:
        """Start one; it must not run."""
        assert machine.up
        assert kind not in machine.processes
        process = Process(self.world, f"{machine}/{kind}", machine)
        machine.processes[kind] = process
        body = {"storage": self._storage, "keeper": self._keeper, "proxy": self._proxy}[kind]
        self.world.start(process, lambda: body(process))

    async def _storage(self, process: Process) -> None:
        machine = process.machine
        disk = SimDisk(machine.disk, process)
        files = RingFiles(machine.ring_file)
        device: Device | None = None
        try:
            device = machine.device = self.open_device(process, disk)
            server = StorageServer(
                {machine.device_name: device},
                CLUSTER_KEY,
                random_bytes=process.random_bytes,
                hub=self.net.hub(process),
                rings=files.answer,
                ring_epoch=files.epoch,
            )
            await server.serve([self.net.listen(process, machine.address)])
        except (OSError, DeviceError) as error:
            # As the real service: it says why, ends, and is started again.
            self.world.note(f"{process} can't open its device: {error}")
            self.ended(process)
        finally:
            if machine.processes.get("storage") in (process, None):
                machine.device = None
            if device is not None:
                device.close() if process.alive else abandon(device, disk)

    def open_device(self, process: Process, disk: SimDisk) -> Device:
        """Open the device of a storage process. Raises OSError, DeviceError."""
        return Device.open(
            process.machine.device_path,
            disk=disk,
            settings=self.shape.device_settings(),
            now_ms=self.world.monotonic_ms,
            random_bytes=process.random_bytes,
            wall_us=process.machine.wall_us,
        )

    async def _keeper(self, process: Process) -> None:
        keeper = self.make_keeper(process)
        self.keepers[process.machine.number] = keeper
        await keeper.run()

    def make_keeper(self, process: Process) -> Keeper:
        """The daemons of a machine."""
        return Keeper(self, process)

    async def _proxy(self, process: Process) -> None:
        number = process.machine.number
        direct = self.shape.direct[number]
        follower = self.follower(process.machine, direct)
        cluster = Cluster(
            follower.rings if follower is not None else self.ring,
            CLUSTER_KEY,
            process.machine.clock(1 + number),
            address_of,
            self.direct_paths(process.machine, direct) if follower is None else follower.local_devices(),
            cautious_s=self.shape.cautious_s,
            is_copy=self.is_copy,
            **self.options(process),
        )
        try:
            async with trio.open_nursery() as nursery:
                await nursery.start(cluster.run)
                if follower is not None:
                    sources = partial(sources_of, cluster.replicas)
                    await follower.catch_up((cluster,), sources)
                    nursery.start_soon(partial(follower.run, connectivity=cluster.connectivity), (cluster,), sources)
                store = ObjectStore(cluster, master_keys=lambda: self.master_keys)
                store.writes.pending.enabled = True
                store.keys._cache._stale_s = self.shape.stale_s
                self.proxies[number] = Proxy(process, cluster, store, nursery)
                await trio.sleep_forever()
        finally:
            proxy = self.proxies.get(number)
            if proxy is not None and proxy.process is process:
                del self.proxies[number]

    def direct_paths(self, machine: Machine, direct: bool) -> Mapping[int, Path]:
        """The devices that a process of a machine reads without asking their servers."""
        if self.shape.together:
            return {other.number: other.device_path for other in self.machines}
        return {machine.number: machine.device_path} if direct else {}

    @property
    def changes_rings(self) -> bool:
        """Whether processes have to follow the ring files."""
        return self.shape.moves

    def follower(self, machine: Machine, direct: bool) -> RingFollower | None:
        """What follows the rings for a process, where they change."""
        if not self.changes_rings:
            return None
        devices_dir = machine.path if direct else machine.path / "nothing here"
        node = machine.address.partition(":")[0]
        return RingFollower(SimpleNamespace(ring_file=machine.ring_file, node=node, devices_dir=devices_dir))

    def change_ring(self, machine: Machine, drained: int) -> None:
        """The operator puts a newer ring in force, at one machine."""
        shape = self.shape
        ring = ring_of(shape.machines, shape.zones, shape.part_power, self.ring.epoch + 1, drained, shape.balances)
        install(machine.ring_file, ring)
        self.ring = ring

    def options(self, process: Process) -> dict[str, Any]:
        """How a process is connected with the simulated world."""
        return {
            "hub": self.net.hub(process),
            "open_reader": lambda path: self.open_reader(process, path),
            "dial": self.net.dialler(process, self._by_address.__getitem__),
            "random": process.random.random,
            "random_bytes": process.random_bytes,
            "settings": CLIENT,
        }

    def open_reader(self, process: Process, path: Path) -> LocalReader:
        """A reader of a device on this machine (or, where all are together, of another's)."""
        owner = next(machine for machine in self.machines if machine.device_path == path)
        return LocalReader(
            path,
            disk=SimDisk(owner.disk, process),
            settings=self.shape.device_settings(),
            now_ms=self.world.monotonic_ms,
        )

    def running(self, machine: Machine) -> bool:
        """Whether all that belongs there runs and serves."""
        processes = machine.processes
        alive = all(kind in processes and processes[kind].alive for kind in self.kinds(machine))
        proxy = self.proxies.get(machine.number)
        serves = proxy is not None and proxy.process is processes.get("proxy")
        return alive and machine.device is not None and (serves or "proxy" not in self.kinds(machine))

    # ------------------------------------------------------------------------------------------------------------ ending

    def kill(self, process: Process, *, silent: bool = False) -> None:
        """kill -9; `silent`: the machine has lost power, and its kernel says nothing to anybody."""
        if process.alive:
            process.alive = False
            process.killed.set()
            self.net.end_of(process, silent=silent)
            process.scope.cancel()

    def ended(self, process: Process) -> None:
        """A process has ended by itself: to be started again."""
        machine = process.machine
        if machine.processes.get("storage") is process:
            self.world.nursery.start_soon(self.restart, machine, "storage", 2.0)

    async def interrupt(self, process: Process, interruption: Interruption) -> None:
        """Strike a request of that process. Call it in the request's task."""
        self.world.counts[f"fault: a request is interrupted: {interruption.kind}"] += 1
        machine, net = process.machine, self.net
        if interruption.kind == "die":
            if process.alive:
                self.die(process, "in a request")
        elif interruption.kind == "stall":
            self.world.note(f"     a request of {process} stalls for {interruption.seconds:.1f} s")
            with trio.move_on_after(interruption.seconds, shield=True):
                await process.killed.wait()
        elif self.faulty:
            self.world.note(f"     {machine} is cut off in a request for {interruption.seconds:.1f} s")
            others = [other for other in self.machines if other is not machine]
            links = {link for other in others for link in ((machine.name, other.name), (other.name, machine.name))}
            self.world.timeline.at(self.world.now_s + interruption.seconds, net.mend_links, links - net.cut)
            net.cut |= links

    def _died_in_a_call(self, process: Process) -> None:
        self.die(process, "in a call to its disk")

    def die(self, process: Process, when: str) -> None:
        """Kill a process from within, and start it again."""
        self.world.note(f"{process} dies {when}")
        self.kill(process)
        machine = process.machine
        kind = process.name.partition("/")[2]
        self.world.nursery.start_soon(self.restart, machine, kind, 1.0)

    async def restart(self, machine: Machine, kind: str, after_s: float) -> None:
        """Start a dead process again, once nothing of it is left."""
        process = machine.processes.get(kind)
        if process is not None:
            await process.done.wait()
        await trio.sleep(after_s)
        if machine.up and machine.processes.get(kind) is process:
            machine.processes.pop(kind, None)
            self.start_process(machine, kind)

    async def power_off(self, machine: Machine, survival: str) -> None:
        """Cut a machine's power."""
        machine.up = False
        for process in machine.processes.values():
            self.kill(process, silent=True)
        with whole(f"power off {machine}"):
            for process in list(machine.processes.values()):
                await process.done.wait()
        machine.processes.clear()
        machine.disk.cut_power(survival)
        shutil.rmtree(machine.device_path / "recent", ignore_errors=True)

    def power_on(self, machine: Machine) -> None:
        """Start a machine again."""
        machine.up = True
        self.start_all(machine)
        self.net.recheck()


class Keeper:
    """What runs in a machine's keeper: the daemons, put together as in the product."""

    def __init__(self, cluster: SimCluster, process: Process, memory: Memory | None = None) -> None:
        shape, machine = cluster.shape, process.machine
        local = {machine.number: machine.device_path}
        clock = machine.clock(100 + machine.number)
        self.follower = follower = cluster.follower(machine, True)
        rings = follower.rings if follower is not None else (cluster.ring,)
        self.peers = Peers(
            rings[0], CLUSTER_KEY, address_of=address_of, local_devices=local, memory=memory, **cluster.options(process)
        )
        self.peers.adopt(rings, local)
        self.cluster = Cluster(
            rings, CLUSTER_KEY, clock, address_of, local, is_copy=cluster.is_copy, **cluster.options(process)
        )
        self.store = store = ObjectStore(self.cluster, master_keys=lambda: cluster.master_keys)
        self._running = [name for name in ("replicator", *shape.daemons) if daemon_runs(name, in_copy=cluster.is_copy)]
        settings = DaemonSettings(
            ReplicatorSettings(interval_s=shape.round_s, settle_s=shape.settle_s, move_s_min=20.0),
            AuditorSettings(interval_s=120.0, unlisted_s=60.0),
            UpdaterSettings(interval_s=10.0, again_s=300.0),
            ExpirerSettings(interval_s=shape.expirer_s, delay_s=shape.expired_s),
            LifecycleSettings(day_s=shape.day_s),
            AborterSettings(age_s=shape.upload_age_s),
            ReaperSettings(interval_s=60.0),
            ReclaimSettings(age_s=shape.reclaim_age_s, interval_s=shape.reclaimer_s),
            orphan_age_s=2 * shape.skew_max_s + 120.0,
            rebuilder=RebuilderSettings(shape.round_s, shape.settle_s, 20.0, critical_delay_s=5.0, takeover_s=20.0),
            collector=CollectorSettings(2.0, shape.sweep_s, shape.grace_s, patience_s=60.0),
            converter=ConverterSettings(interval_s=8.0, sweep_interval_s=60.0),
        )
        self.daemons = make_store_daemons(
            self.peers,
            store,
            settings,
            on_moved=lambda epoch: finish(machine.ring_file, epoch),
            move_orders=lambda: follower.generations.state.orders if follower is not None else MoveOrders(),
            shuffle=process.random.shuffle,
        )
        self.mirror = make_mirror(cluster.sites(store), SiteSettings(2.0, shape.comparison_s, retry_s=8.0), 1000.0)

    def __getattr__(self, name: str) -> Any:
        """A daemon by its name."""
        return getattr(self.daemons, name)

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self.peers.run)
            await nursery.start(self.cluster.run)
            if self.follower is not None:
                sources = partial(sources_of, self.peers.by_id)
                await self.follower.catch_up((self.peers, self.cluster), sources)
                nursery.start_soon(
                    partial(self.follower.run, connectivity=self.peers.connectivity),
                    (self.peers, self.cluster),
                    sources,
                )
            for task in self.tasks():
                nursery.start_soon(task)

    def tasks(self) -> list[Callable[[], Awaitable[None]]]:
        """What runs once the devices are connected."""
        return [getattr(self, name).run for name in self._running]


@contextmanager
def whole(what: str) -> Iterator[None]:
    """What is begun here is finished, even when the faults are being ended: a machine left half dead would never come up."""
    with trio.move_on_after(FINISH_S, shield=True) as scope:
        yield
    if scope.cancelled_caught:
        raise Violation(f"can't {what}: its processes don't end")


def address_of(device: RingDevice) -> str:
    """Where a device's server listens."""
    return f"{device.node}:{device.port}"


def abandon(device: Device, disk: SimDisk) -> None:
    """Take from a dead process what its kernel would: memory maps and descriptors, and nothing is written."""
    device._closed = True
    device._upkeep.cancel()
    parts = device._parts
    parts.let_go_of_index()
    parts.recent_env.close()
    parts.index_env.close()
    disk.close_all()
