"""A ring change from its plan to its start, and how far it is: what the commands of `ringstead rebalance` do.

Problem: between "the topology file says so" and "all data lies there" are a computation, a file that every node must get, a
copy of terabytes that must not get in the clients' way, and the question when it is over.

Idea: the builder computes the next step (never more than one replica of a partition at a time); `install` puts its ring in
force at this node, whence it spreads; the replicators copy, under the operator's orders, which spread the same way; when
they find that nothing is left to do the old ring goes out of force. A next step waits until the one before is done, so that
of each partition a majority stays where it is. A change of the devices does not wait (move_rules.py).

New devices of a one-machine cluster get their services before the ring names them, so that the first write finds them up.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from ring.builder.files import BuilderFiles, State
from ring.builder.memory import Memory
from ring.builder.move_preview import NO_FRAGMENTS, FragmentBytes, MovePreview, preview
from ring.generations import Generations, TooManyMoves, install
from ring.moves import MoveOrders, give_orders
from ring.ring import Ring
from ringstead.errors import ClusterDown, RingsteadError
from ringstead.processes.control import ask, control_path
from ringstead.rings.move_rules import Conditions, Start, Wait, plan_step, refusal, same_placement, start_of
from ringstead.settings.config import ProxyConfig

_MOVERS: Final = ("replicator", "rebuilder")


class NothingToMove(RingsteadError):
    """The ring in force is what the topology file asks for."""

    exit_code = 1


class MoveUnderWay(RingsteadError):
    """An earlier ring change is not done yet."""

    exit_code = 1


@dataclass(frozen=True)
class NextStep:
    ring: Ring
    """To be installed."""
    state: State
    """The state of the builder's files, that it was computed from."""
    fresh: bool
    """It was computed now and is in no file yet."""
    waiting: int
    """Replicas that a later step moves."""
    memory: Memory | None = None
    """The memory for the builder's files, if it is `fresh`."""
    start: Start = Start.STEP

    def refusal(self, rings: Sequence[Ring], conditions: Conditions, held_bytes: Mapping[int, float]) -> str:
        """Why it could not finish, and what to do; empty if it may start."""
        reason = refusal(rings, self.ring, conditions, held_bytes)
        if reason and not self.fresh:
            return f"{reason}; the builder has made this ring already, so run `ringstead ring undo` first"
        return reason

    def preview(
        self, before: Ring, held_bytes: Mapping[int, float], fragments: FragmentBytes = NO_FRAGMENTS
    ) -> MovePreview:
        """What it copies, with what devices hold now."""
        return preview(before, self.ring, held_bytes, fragments)


def next_step(
    files: BuilderFiles,
    in_force: Ring,
    now_min: int,
    seed: int | None = None,
    *,
    older: Sequence[Ring] = (),
    held_up: Sequence[Wait] = (),
    balance_groups: bool = False,
) -> NextStep:
    """The next step from the ring in force to the topology file.

    During a move, `older` are the other rings in force, and `held_up` is what the move waits for. With
    `balance_groups` (see `may_balance_groups`), that is the next step when no other is left.

    Raises NothingToMove, RingsteadError (the files are another cluster's), and as `ring.builder.rebalance.make_plan`.
    """
    state = files.read()
    memory, rings = state.memory, (in_force, *older)
    if (memory is not None and memory.ring.seed != in_force.seed) or state.design.settings.seed != in_force.seed:
        raise RingsteadError(f"{files.path} belongs to another cluster: its seed is not that of the ring in force")
    if memory is not None and memory.ring.epoch > in_force.epoch:
        made = memory.ring
        start = start_of(rings, list(made.disks), made.replica_count, held_up, made)
        return NextStep(made, state, fresh=False, waiting=0, start=start)
    if memory is not None and memory.ring.dumps() != in_force.dumps():
        raise RingsteadError(
            f"{files.path} is out of date: the ring in force has epoch {in_force.epoch} and was built from other "
            "files; use those files, or run `ringstead ring undo`"
        )
    design, epoch = state.design, max(state.epoch_floor, in_force.epoch) + 1
    start = start_of(rings, design.holders(), design.settings.replicas, held_up)
    plan, done = plan_step(start, design, memory, rings, now_min, epoch, seed)
    if start is not Start.STEP and same_placement(done.memory.ring, in_force):
        start = Start.LATER
    changed = memory is None or start is Start.REPLACE or memory.ring.devices != done.memory.ring.devices
    if not (done.moved or plan.change.dropped or changed):
        if done.waiting:
            raise NothingToMove(
                f"{done.locked} partitions moved less than min_part_hours ago; the next step has to wait for that"
            )
        if balance_groups:
            ring = in_force.changed(epoch=epoch, balanced_groups=True)
            return NextStep(ring, state, fresh=True, waiting=0, memory=replace(done.memory, ring=ring))
        raise NothingToMove("nothing moves: the ring in force already matches the topology file")
    return NextStep(done.memory.ring, state, fresh=True, waiting=done.waiting, memory=done.memory, start=start)


def begin(
    files: BuilderFiles,
    generations: Generations,
    step: NextStep,
    planned: MovePreview,
    words: str,
    rates: Mapping[str, float],
    before_install: Callable[[], None] = lambda: None,
) -> None:
    """Put the next step's ring in force at this node, and with it the orders to move. Raises RingsteadError, OSError.

    `before_install` is called when the builder has written its ring, and nobody follows it yet. A start that dies in
    between is carried on by the next one: the builder's ring is then ahead of the one in force.
    """
    if generations.moving and step.start in (Start.STEP, Start.LATER):
        raise MoveUnderWay(
            f"data is still moving to the ring with epoch {generations.newest.epoch} (`ringstead rebalance` shows the "
            "progress); the next change begins when that is done"
        )
    if step.fresh:
        with files.lock(words):
            state = files.read()
            if state.contents != step.state.contents:
                raise RingsteadError(f"{files.path} was changed meanwhile; nothing was started, review the plan again")
            files.change(state, state.design, step.memory, words, write_ring=True)

    def ordered(orders: MoveOrders) -> MoveOrders:
        return MoveOrders(
            orders.version,
            rates.get("bytes_per_s", orders.bytes_per_s),
            rates.get("device_bytes_per_s", orders.device_bytes_per_s),
            False,
            step.ring.epoch,
            planned.size_bytes,
            planned.fragment_bytes,
        )

    before_install()
    try:
        install(generations.path, step.ring)
    except (ValueError, TooManyMoves) as error:
        raise RingsteadError(str(error)) from error
    give_orders(generations.path, now_us(), ordered)


def now_us() -> int:
    return time.time_ns() // 1000


@dataclass(frozen=True)
class Progress:
    """How far a move is, as this node's replicator knows it."""

    epochs: list[int]
    """The epochs of the rings in force, newest first; with a single one nothing moves."""
    moved: int
    """Cells (partitions, of objects, containers and accounts) that lie where the newest ring says."""
    moving: int
    """The cells that the rings disagree about and that hold anything."""
    moved_before: int
    """Those that lay there already when the replicator first looked."""
    planned_bytes: float
    """What is copied in all, as expected at the start; 0 if unknown."""
    elapsed_s: float
    paused: bool
    bytes_per_s: float
    """The operator's limit for the cluster; 0: none but the replicators' own."""
    device_bytes_per_s: float
    answering: bool
    """Whether the replicator answers."""
    problem: str = ""
    """What keeps the rings here from being followed."""
    nothing_to_copy: bool = False
    """The rings in force want every replica at the same devices: it ends when every node follows."""
    groups_left: int = 0
    """Placement groups whose fragments do not all lie where the newest ring says, as this node's rebuilder knows it."""
    groups: int = 0
    """The total of groups."""
    rebuilder_paused: bool = False
    waits: tuple[str, ...] = ()
    """What holds it up, each with its remedy. Filled in by whoever has asked the devices."""
    fragment_bytes: float = 0.0
    """The part of `planned_bytes` that is fragments; 0 if unknown."""

    @property
    def under_way(self) -> bool:
        return len(self.epochs) > 1

    @property
    def share(self) -> float:
        """How much has moved, 0 to 1."""
        done, left = self._weigh(self.moved, self.groups - self.groups_left), self._left
        return done / (done + left) if done else 0.0

    @property
    def left_bytes(self) -> float:
        """An estimate of the bytes still to be copied."""
        return self.planned_bytes * (1 - self.share)

    def left_s(self) -> float | None:
        """How long it still takes, at the speed so far; None if that says nothing yet."""
        done = self._weigh(self.moved - self.moved_before, self.groups - self.groups_left)
        if self.paused or self.waits or done <= 0 or not self.elapsed_s:
            return None
        return self.elapsed_s * self._left / done

    @property
    def _left(self) -> float:
        return self._weigh(self.moving - self.moved, self.groups_left)

    def _weigh(self, cells: int, groups: int) -> float:
        """The work in so many cells and groups. Without a plan of the bytes of both, a group counts like a cell."""
        if not (self.moving and self.groups and 0 < self.fragment_bytes < self.planned_bytes):
            return cells + groups
        replica_bytes = self.planned_bytes - self.fragment_bytes
        return cells / self.moving * replica_bytes + groups / self.groups * self.fragment_bytes

    def as_json(self) -> dict[str, Any]:
        return {
            "under_way": self.under_way,
            "epochs": self.epochs,
            "moved": self.moved,
            "moving": self.moving,
            "share": self.share,
            "planned_bytes": self.planned_bytes,
            "left_bytes": self.left_bytes,
            "left_s": self.left_s(),
            "elapsed_s": self.elapsed_s,
            "paused": self.paused,
            "bytes_per_s": self.bytes_per_s or None,
            "device_bytes_per_s": self.device_bytes_per_s or None,
            "answering": self.answering,
            "problem": self.problem,
            "nothing_to_copy": self.nothing_to_copy,
            "fragment_groups": self.groups,
            "fragment_groups_left": self.groups_left,
            "waits": list(self.waits),
        }


def progress(settings: ProxyConfig, generations: Generations, *, ask_replicator: bool = True) -> Progress:
    """Return the present progress of a ring change.

    It does not raise where the replicator does not answer; without `ask_replicator` that is not waited for.
    """
    generations.poll()
    orders = generations.state.orders
    try:
        answer = ask(control_path(settings.socket_dir, "daemons"), "status", timeout_s=5.0) if ask_replicator else {}
    except ClusterDown:
        answer = {}
    figures, rebuilder = (answer.get("daemons", {}).get(name, {}).get("statistics", {}) for name in _MOVERS)
    groups = rebuilder.get("open_groups_max", 0) if generations.moving else 0
    epochs = [ring.epoch for ring in generations.rings]
    current = list(figures.get("epochs", ())) == epochs
    planned = orders.planned_bytes if orders.planned_epoch == epochs[0] else 0.0
    return Progress(
        epochs,
        figures.get("moved_cells", 0) if current else 0,
        figures.get("moving_cells", 0) if current else 0,
        figures["moved_before"] if current else 0,
        planned,
        figures.get("move_s", 0.0) if current else 0.0,
        orders.paused,
        orders.bytes_per_s,
        orders.device_bytes_per_s,
        bool(figures),
        generations.problem,
        generations.moving and not groups and _nothing_to_copy(generations.rings),
        min(groups, rebuilder.get("open_groups", 0)),
        groups,
        rebuilder.get("paused", False),
        fragment_bytes=orders.planned_fragment_bytes if planned else 0.0,
    )


def _nothing_to_copy(rings: Sequence[Ring]) -> bool:
    return not any(preview(older, rings[0], {}).replicas for older in rings[1:])
