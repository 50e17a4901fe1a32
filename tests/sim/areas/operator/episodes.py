"""What the operator does. A seed draws a few episodes, and each may begin while the last one's change is still under way."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from math import inf
from random import Random

import trio

from proxy.conversion.progress import BucketConversions
from proxy.monitoring.health.asking import ask_statistics
from proxy.monitoring.health.verdict import Level
from proxy.store.model import Unavailable
from proxy.store.policies.policy import StoragePolicy
from proxy.store.replicas.loss import accept_loss, lost_fillings
from proxy.store.store import ObjectStore
from ring.device_classes import device_class, weight_of
from ring.layouts import Layout
from ring.topology import Device
from storage_node.device.settings import MIB
from tests.sim.areas.operator.cluster import CopiedCluster, OperatedCluster, member
from tests.sim.areas.operator.console import Console, Refused
from tests.sim.areas.operator.devices import Holdings
from tests.sim.areas.operator.objects import DAY_S, KINDS, LIFE_S, PLAIN, REPLICATED, VAULT, Item, ObjectClients
from tests.sim.areas.operator.replication import ForbiddenWan, Replication
from tests.sim.areas.operator.ring_changes import BuilderChanges, NodeChanges
from tests.sim.cluster import ACCOUNT, Machine
from tests.sim.run import disagreement
from tests.sim.web_clients import succeeded
from tests.sim.world import Unsettled, Violation

EPISODES = ("unmount", "fill", "drain", "add", "replace", "lose", "restore", "policy", "replicas", "copy", "reverse")
EPISODES_EACH = 2


class Operator(ObjectClients):
    """The clients, and the operator beside them."""

    def __init__(self, cluster: OperatedCluster, random: Random) -> None:
        super().__init__(cluster)
        choice = cluster.world.choice
        self._cluster: OperatedCluster = cluster
        self._random = random
        self._console = Console(cluster, self, random)
        self._episodes = choice("episodes", random.choices(EPISODES, k=EPISODES_EACH))
        by_file = choice("topology_file", "replicas" in self._episodes or random.random() < 0.3)
        self._rings = (BuilderChanges if by_file else NodeChanges)(self._console)
        self._replication = Replication(self._console, reversible="reverse" in self._episodes)
        self._advised_epoch = 0
        layouts = cluster.hardware.layouts
        self._layout = choice("layout", random.choice((layouts[0], *layouts)))
        self._world.note(f"{self._episodes}, {self._layout}, {type(self._rings).__name__}")

    async def prepare(self) -> None:
        """Make the policy, the buckets and the link, and store an object of each kind."""
        await super().prepare()
        await self._rings.prepare()
        await self.first_proxy.call(lambda store: store.policies.create(_policy(self._layout), default=True))
        await self.make_buckets()
        await self._replication.prepare()
        await self._stock(*KINDS)
        if self._replication.plain:
            await self._console.store("replicated", "/" + next(i.key for i in self.items if i.kind == "replicated"))

    async def last_for(self, busy_s: float) -> None:
        """Until the operator has done all episodes, and all changes have ended. No fault begins after `busy_s`."""
        self._world.timeline.at(self._world.now_s + busy_s, setattr, self._cluster, "faulty", False)
        for episode in self._episodes:
            self._world.counts[f"fault: the operator's episode {episode}"] += 1
            await getattr(self, f"_{episode}")()
            await self._console.watch(self._random.choice((0.0, 1.0, 6.0)))
        await self._console.until("a change", self._changes_pending)
        await self._console.until("the replication", self._replication.pending)

    async def check_healed(self) -> None:
        """Clients get what they were promised, and all of it has its copies and fragments."""
        await super().check_healed()
        holdings, replicas = Holdings(self._cluster), int(self._cluster.ring.replica_count)
        for item in self.kept():
            for piece in holdings.pieces(item.record_key):
                if not piece.is_whole(replicas):
                    raise Unsettled(f"{item} is not whole: {piece}")

    async def _stock(self, *kinds: str) -> list[Item]:
        """Store an item of each kind, all at once."""
        count = len(self.items)
        async with trio.open_nursery() as nursery:
            for kind in kinds:
                nursery.start_soon(self._console.store, kind)
        return self.items[count:]

    async def _reserve(self, *buckets: str) -> None:
        """Keep the clients from changing these buckets. Without any, let them change all again."""
        self.reserved = set(buckets)
        while buckets and self.writing:
            await trio.sleep(0.5)

    # ----------------------------------------------------------------------------------------------- waiting and remedies

    async def _changes_pending(self) -> str:
        """What is left of ring changes and conversions. A move that says that it lacks a disk gets one."""
        if reason := await self._rings.pending():
            for wait in await self._rings.waits():
                if wait.kind == "devices":
                    await self._add_as_advised(str(wait), self._class_of(min(wait.device_ids)))
                    break
            return reason
        return await self._repair_pending() or await self._conversions_pending()

    async def _repair_pending(self) -> str:
        """Empty if `status` says that all is well. If it asks for a disk or for more replicas, it gets them."""
        verdict = await self._console.status()
        if verdict is None or verdict.level == Level.WELL:
            return "" if verdict else "status does not answer"
        if "can't be placed safely" in verdict.text and not await self._rings.pending():
            layout = next(one.layout for one in verdict.layouts if one.diverted)
            await self._add_as_advised(str(verdict), layout.device_class)
        if "raise the ring's replica count" in verdict.text and not await self._rings.pending():
            await self._rings.set_replicas(3)
        return str(verdict)

    async def _add_as_advised(self, advice: str, disk_class: str) -> None:
        """Once for each ring: a remedy that changes nothing is not repeated."""
        if self._advised_epoch != (epoch := self._rings.newest.epoch):
            self._advised_epoch = epoch
            self._console.note(f"follows the advice: {advice}")
            await self._add(disk_class)

    async def _until_safe(self) -> None:
        """Wait as a careful operator does before giving up a disk."""

        async def pending() -> str:
            return await self._repair_pending() and await self._changes_pending()

        await self._console.until("the repair", pending)

    def _class_of(self, device_id: int) -> str:
        return device_class(self._rings.newest.devices[device_id])

    # ------------------------------------------------------------------------------------------------------------- disks

    async def _unmount(self) -> None:
        """Start some machines without their disks, and mount those a while later."""
        cluster, random = self._cluster, self._random
        ring = self._rings.newest
        first = random.choice(list(ring.disks))
        groups = {
            "one disk": [first],
            "two disks": random.sample(list(ring.disks), 2),
            "a class": [disk for disk in ring.disks if device_class(disk) == device_class(first)],
            "a partition": ring.primaries(random.randrange(ring.part_count)),
        }
        name = self._world.choice("unmounted", random.choice(list(groups)))
        machines = self._machines_of(groups[name])
        self._console.note(f"starts without {name}: {machines}")
        await cluster.restart_with(machines, cluster.unmount)
        await self._console.watch(random.choice((12.0, 30.0)))
        self._console.note(f"mounts again: {machines}")
        await cluster.restart_with(machines, cluster.mount)

    async def _replace(self) -> None:
        """Once `status` says that all is well, put in an empty disk, or give a machine up and add another."""
        cluster, console = self._cluster, self._console
        await self._until_safe()
        machine = self._random.choice(cluster.machines)
        if "proxy" in cluster.kinds(machine) or self._random.random() < 0.6:
            console.note(f"swaps a disk: {machine}")
            await cluster.restart_with([machine], cluster.swap_disk)
        else:
            console.note(f"loses a machine: {machine}")
            await cluster.retire(machine)
            await self._add(self._class_of(machine.number))
            await self._rings.remove(machine, dead=True)

    async def _lose(self) -> None:
        """Swap two disks of a partition, at a moment when the others have everything. Then accept the loss."""
        cluster, console = self._cluster, self._console
        await self._reserve(*KINDS.values())
        await console.until("a change", self._changes_pending)
        await console.until("the replication", self._replication.pending)
        ring = self._rings.newest
        primaries = ring.primaries(self._random.randrange(ring.part_count))
        machines = self._machines_of(self._random.sample(primaries, 2))
        if (
            len(primaries) == 3
            and not disagreement(cluster)
            and Holdings(cluster, machines).includes(Holdings(cluster))
        ):
            console.note(f"swaps two disks: {machines}")
            await cluster.restart_with(machines, cluster.swap_disk)
            await console.until("the loss", self._loss_unnamed)
            await console.command("device accept-loss", _accept_loss)
        await self._reserve()

    async def _loss_unnamed(self) -> str:
        verdict = await self._console.status()
        return "" if verdict and "accept-loss" in verdict.remedy else "status does not name it"

    def _machines_of(self, disks: Iterable[Device]) -> list[Machine]:
        ids = {disk.id for disk in disks}
        return [machine for machine in self._cluster.machines if machine.number in ids]

    async def _restore(self) -> None:
        """Back a device up, let objects come and go, and put the backup back."""
        cluster, console, random = self._cluster, self._console, self._random
        machine = random.choice(cluster.machines)
        cluster.back_up(machine)
        await self._stock(*random.sample(list(KINDS), 3))
        for item in random.sample(self.kept(), 3):
            await self.delete(random, await console.proxy(), item)
        await self._until_safe()
        console.note(f"restores a device: {machine}")
        await cluster.restart_with([machine], cluster.restore)

    async def _fill(self) -> None:
        """Fill the disks, and delete as `status` advises. Every kind of object must go and give its room back."""
        cluster, console, random = self._cluster, self._console, self._random
        await self._reserve(*KINDS.values())
        present = {item.kind for item in self.kept()}
        await self._stock(*(kind for kind in KINDS if kind not in present))
        items = [item for item in self.kept() if item.kind != "locked"]
        holdings, settings = Holdings(cluster), cluster.shape.device_settings()
        pieces = [piece for item in items if not item.segments for piece in holdings.pieces(item.record_key)]
        full = random.sample(cluster.machines, len(cluster.machines) - random.choice((0, 0, 1)))
        console.note(f"lets disks fill: {full}")
        roomy_bytes, nearly = full[0].disk.free_bytes, random.random() < 0.5
        for machine in full:
            machine.disk.free_bytes = settings.free_bytes_min - MIB if nearly else settings.free_bytes_min_delete + MIB
        await console.watch(2.0)
        if nearly:  # a marker frees nothing, so it may not use the last of the reserve
            await console.until("a delete marker on full disks", self._put_delete_marker)
        if self._world.choice("adds_when_full", random.random() < 0.3):
            await self._add()
        await self._delete_all("deleting on full disks", [item for item in items if item.due_s == inf])

        async def taken() -> str:
            holdings = Holdings(cluster)
            return next((str(piece) for piece in pieces if holdings.remains_of(piece)), "")

        async def unexplained() -> str:
            return "" if await self._rings.waits() else await self._rings.pending()

        await console.until("freeing room on full disks", taken)
        await console.until("the move on full disks", unexplained)
        for machine in full:
            machine.disk.free_bytes = roomy_bytes
        await self._reserve()

    async def _put_delete_marker(self) -> str:
        outcome = await self.s3(await self._console.proxy(), "DELETE", f"/{VAULT}/key0")
        return "" if succeeded(outcome) else repr(outcome)

    async def _delete_all(self, what: str, items: list[Item]) -> None:
        async def pending() -> str:
            refusals = []
            for item in items:
                if not item.deleted:
                    outcome = await self.delete(self._random, await self._console.proxy(), item)
                    refusals += [f"{item}: {outcome!r}"] * (not item.deleted)
            return "; ".join(refusals)

        await self._console.until(what, pending)

    # ------------------------------------------------------------------------------------------------------------- rings

    async def _drain(self) -> None:
        """Drain a device. Then undo that, add another, take the drained one out, or just go on."""
        machine = self._random.choice(self._cluster.machines)
        sequel = self._world.choice("after_a_drain", self._random.choice(("undo", "undo", "add", "leave", "nothing")))
        if not await self._starts_to_drain(machine):
            await self._add(self._class_of(machine.number))  # most refusals ask for a disk
            if not await self._starts_to_drain(machine):
                return
        await self._console.watch(self._random.choice((1.0, 12.0)))
        if sequel == "undo":
            await self._rings.drain(machine, undo=True)
        elif sequel == "add":
            await self._add(self._class_of(machine.number))
        elif sequel == "leave" and "proxy" not in self._cluster.kinds(machine):
            await self._console.until("the drain", partial(self._leave, machine))
            await self._console.until("the ring change", self._rings.pending)
            await self._cluster.retire(machine)

    async def _starts_to_drain(self, machine: Machine) -> bool:
        with suppress(Refused):
            await self._rings.drain(machine)
            return True
        return False

    async def _leave(self, machine: Machine) -> str:
        if reason := await self._changes_pending():
            return reason
        try:
            await self._rings.remove(machine, dead=False)
        except Refused as error:
            return str(error)
        return ""

    async def _add(self, disk_class: str | None = None) -> None:
        """Add a machine to the zone that has the fewest disks of its class. That must be accepted at any time."""
        if disk_class is None:
            disk_class = self._random.choice(self._cluster.hardware.classes)
        present = {machine.number for machine in self._cluster.machines}
        disks = [disk for disk in self._rings.newest.disks if disk.id in present and weight_of(disk)]
        zones = [disk.zone for disk in disks if disk_class in ("", device_class(disk))]
        machine = self._cluster.join()
        await self._console.watch(1.0)
        await self._rings.add(member(machine.number, disk_class, min((1, 2, 3), key=zones.count)))

    async def _replicas(self) -> None:
        """Give the ring fewer or more replicas."""
        count = self._world.choice("replicas", self._random.choice((2, 2, 4)))
        try:
            await self._rings.set_replicas(count)
        except Refused:
            return
        if self._layout.parity_count >= count:
            raise Violation(f"the ring gets {count} replicas, although the default policy is {self._layout}")

    # ---------------------------------------------------------------------------------------------------------- policies

    async def _policy(self) -> None:
        """Convert a bucket to another policy."""
        layout = self._random.choice((None, *self._cluster.hardware.layouts))
        bucket, policy = self._random.choice((PLAIN, VAULT, REPLICATED)), layout and _policy(layout)

        async def convert(store: ObjectStore) -> None:
            if policy is not None:
                await store.policies.create(policy)
            await BucketConversions(store).start(ACCOUNT, bucket.encode(), policy)

        with suppress(Refused):
            await self._console.command(f"bucket convert: {bucket} to {layout}", convert)

    async def _conversions_pending(self) -> str:
        conversions = await self._console.ask(lambda store: BucketConversions(store).all())
        if conversions is None:
            return "the conversions can't be read"
        return "; ".join(f"{one.bucket}: {one.progress}" for one in conversions if not one.finished)

    # ------------------------------------------------------------------------------------------------- copies and sites

    async def _copy(self) -> None:
        """Copy the cluster, and open the copy once its rules are due. It must keep everything, and reach nothing."""
        console = self._console
        await self._stock("aging", "expiring", "replicated")
        while not Holdings(self._cluster).complete:
            await console.watch(1.0)
        items, copy = self.kept(), CopiedCluster(self._cluster)
        copy.wan = ForbiddenWan(self._world)
        await console.watch(LIFE_S + DAY_S)
        console.note("opens a copy")
        await copy.boot()
        await self.s3(copy.proxies[0], "PUT", f"/{REPLICATED}/written-in-the-copy", b"data")
        await console.watch(12.0)
        holdings = Holdings(copy)
        for item in items:
            for piece in () if item.upload_id else holdings.pieces(item.record_key):
                if piece.lost:
                    raise Violation(f"the copy has lost {item}: {piece}")
            if item.due_s < inf and not item.degraded and not succeeded(await self.get(copy.proxies[0], item)):
                raise Violation(f"{item} can't be fetched from the copy")
        await copy.close()

    async def _reverse(self) -> None:
        """Empty the replicated bucket by mistake, and refill it from the second site."""
        await self._reserve(REPLICATED)
        await self._console.until("the replication", self._replication.pending)
        self._console.note("empties the replicated bucket")
        await self._delete_all("emptying the bucket", [item for item in self.items if item.bucket == REPLICATED])
        await self._replication.refill()
        await self._reserve()


async def _accept_loss(store: ObjectStore) -> None:
    statistics = await ask_statistics(store.cluster)
    if not all(statistics.values()):
        raise Unavailable("a device does not answer")
    await accept_loss(store.cluster, lost_fillings(store.cluster, statistics))


def _policy(layout: Layout) -> StoragePolicy:
    return StoragePolicy(f"k{layout.data_count}m{layout.parity_count}{layout.device_class}", layout)
