"""The two ways to change a ring: `ringstead node` with the cluster's record, and `ringstead rebalance` with a topology file.

Both call the functions behind those commands. Every method raises Refused.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from proxy.store.store import ObjectStore
from ring.builder.files import BuilderFiles, design_of
from ring.builder.topology_file import Design, with_settings
from ring.device_classes import with_weight
from ring.generations import Generations
from ring.ring import Ring
from ring.topology import Device, Topology
from ringstead.commands.cluster import rebalance
from ringstead.commands.ring.operator import EXPLAINED
from ringstead.errors import RingsteadError
from ringstead.node.approval import Survey, take_survey
from ringstead.node.protocol import Report
from ringstead.node.record import Member, Record
from ringstead.node.registry import Registry
from ringstead.rings.change import NothingToMove, begin
from ringstead.rings.move_conditions import ask_conditions
from ringstead.rings.move_rules import _RINGS_FOR_ANY, Wait, waits
from tests.sim.areas.operator.console import Console
from tests.sim.cluster import Machine


class RingChanges(ABC):
    """The operator works on the first machine."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._cluster = cluster = console.cluster
        self._ring_file = cluster.machines[0].ring_file
        for module in ("ringstead.rings.change", "ringstead.node.approval"):
            cluster.patches.enter_context(patch(f"{module}.now_us", cluster.machines[0].wall_us))

    @abstractmethod
    async def prepare(self) -> None:
        """Make the record or the file."""

    @abstractmethod
    async def drain(self, machine: Machine, *, undo: bool = False) -> None:
        """Empty a machine's device, or let it hold data again."""

    @abstractmethod
    async def add(self, new: Member) -> None:
        """Give a machine that has joined its share."""

    @abstractmethod
    async def remove(self, machine: Machine, *, dead: bool) -> None:
        """Take a drained or dead machine out of the ring."""

    @abstractmethod
    async def _has_ended(self, store: ObjectStore) -> bool:
        """With no move under way here: whether the last step was done."""

    async def pending(self) -> str:
        """What is left of the accepted changes; empty if nothing is."""
        if len(epochs := self._epochs()) > 1:
            return f"the rings {sorted(epochs)} are in force"
        if not await self._console.ask(self._has_ended) or len(self._epochs()) > 1:
            return "a step is left"
        self._cluster.ring = self.newest
        return ""

    @property
    def newest(self) -> Ring:
        """Of the rings in force."""
        return Generations(self._ring_file).newest

    async def waits(self) -> list[Wait]:
        """What `status` and `rebalance` say that the move waits for."""
        conditions = await self._console.ask(ask_conditions)
        return waits(Generations(self._ring_file).rings, conditions) if conditions else []

    def _epochs(self) -> set[int]:
        return {ring.epoch for machine in self._cluster.machines for ring in Generations(machine.ring_file).rings}


class NodeChanges(RingChanges):
    """`ringstead node drain`, `apply` and `leave`. The nodes' agents carry out the later steps."""

    async def prepare(self) -> None:
        """See RingChanges."""
        cluster = self._cluster
        cluster.patches.enter_context(patch("ringstead.node.approval.ask_reports", self._reports))
        await cluster.proxies[0].call(lambda store: Registry(store).create(cluster.first_record))
        cluster.has_record.set()

    async def _reports(self, members: Sequence[Member], *_: Any, **_options: Any) -> dict[int, Report]:
        running = {machine.number + 1: machine for machine in self._cluster.machines if machine.device is not None}
        return {
            one.number: Report("", False, [running[one.number].device_name], {})
            for one in members
            if one.number in running
        }

    async def drain(self, machine: Machine, *, undo: bool = False) -> None:
        """See RingChanges."""

        def members(found: Survey) -> tuple[Member, ...]:
            chosen = found.record.member(f"n{machine.number + 1}")
            return found.drained(chosen, chosen.disks, undo=undo)

        await self._approve(f"node drain{' --undo' * undo}: {machine}", members)

    async def add(self, new: Member) -> None:
        """See RingChanges."""

        def joined(record: Record) -> Record:
            members = (*record.without(new.number).members, new)
            return replace(record, members=members, next_number=new.number + 1, next_device_id=new.number)

        await self._console.command(f"node join: {new.devices()}", lambda store: Registry(store).change(joined))
        await self._approve("node apply", lambda found: found.record.members)

    async def remove(self, machine: Machine, *, dead: bool) -> None:
        """See RingChanges."""

        def members(found: Survey) -> tuple[Member, ...]:
            leaving = found.record.numbered(machine.number + 1)
            return found.record.members if leaving is None else found.without(leaving, None, dead=dead)

        await self._approve(f"node leave{' --dead' * dead}: {machine}", members)

    async def _approve(self, what: str, wanted: Callable[[Survey], tuple[Member, ...]]) -> None:
        async def work(store: ObjectStore) -> None:
            registry = Registry(store)
            found = await take_survey(registry, store.cluster, Path(), removing=True)
            change = found.plan(members := wanted(found))
            record = await registry.change(lambda stored: found.approved(stored, members, change))
            if change is not None:
                found.begin(record, change, self._ring_file, None)

        await self._console.command(what, work)

    async def _has_ended(self, store: ObjectStore) -> bool:
        record = await Registry(store).read_confirmed()
        return record.rollout is None and self._epochs() == {record.epoch}


class BuilderChanges(RingChanges):
    """An edit of the topology file, then `ringstead rebalance start` for each step."""

    async def prepare(self) -> None:
        """See RingChanges."""
        machine = self._cluster.machines[0]
        self._files = BuilderFiles(machine.path / "ring.toml", now_s=lambda: machine.wall_us() / 1e6, who="operator")
        design, memory = design_of(self._cluster.ring, 0)
        self._files.create(design, "made from the ring in force", memory)

    async def drain(self, machine: Machine, *, undo: bool = False) -> None:
        """See RingChanges."""

        def drained(disks: list[Device]) -> list[Device]:
            return [with_weight(one, 100.0 * undo) if one.id == machine.number else one for one in disks]

        await self._edit(f"ring set_weight {100 * undo}: {machine}", _with_disks(drained))

    async def add(self, new: Member) -> None:
        """See RingChanges. With many rings in force it has to wait, unless their move is held up."""

        async def pending() -> str:
            must_wait = len(Generations(self._ring_file).rings) >= _RINGS_FOR_ANY and not await self.waits()
            return "too many rings are in force" * must_wait

        await self._console.until("the moves before a new disk", pending)
        await self._edit(f"ring add: {new.devices()}", _with_disks(lambda disks: disks + new.devices()))

    async def remove(self, machine: Machine, *, dead: bool) -> None:
        """See RingChanges."""
        rest = _with_disks(lambda disks: [one for one in disks if one.id != machine.number])
        await self._edit(f"ring remove: {machine}", rest)

    async def set_replicas(self, count: int) -> None:
        """Only a topology file can have fewer replicas than before."""
        await self._edit(f"ring set_replicas: {count}", lambda design: with_settings(design, replicas=float(count)))

    async def _edit(self, what: str, change: Callable[[Design], Design]) -> None:
        """A refused edit is taken back."""
        before = self._files.read().design

        async def work(store: ObjectStore) -> None:
            self._write(change(before))
            try:
                await self._start(store)
            except RingsteadError:
                self._write(before)
                raise

        await self._console.command(what, work)

    def _write(self, design: Design) -> None:
        with self._files.lock("edit"):
            state = self._files.read()
            self._files.change(state, design, state.memory, "edit", write_ring=False)

    async def _start(self, store: ObjectStore) -> bool:
        """Whether there was a step to start."""
        conditions, generations = await ask_conditions(store), Generations(self._ring_file)
        home = SimpleNamespace(
            files=self._files, settings=None, generations=lambda: generations, require_topology_file=lambda: None
        )
        try:
            with (
                patch("ringstead.commands.move_conditions.conditions_of", lambda _, **__: conditions),
                patch.object(rebalance, "held_bytes", lambda _: {}),
            ):
                step, planned = rebalance._planned(home, starting=True)
        except NothingToMove:
            return False
        except EXPLAINED as error:
            raise RingsteadError(str(error)) from error
        begin(self._files, generations, step, planned, "rebalance start", {})
        return True

    async def _has_ended(self, store: ObjectStore) -> bool:
        return not await self._start(store)


def _with_disks(change: Callable[[list[Device]], list[Device]]) -> Callable[[Design], Design]:
    return lambda design: replace(design, topology=Topology.of(change(list(design.topology))))
