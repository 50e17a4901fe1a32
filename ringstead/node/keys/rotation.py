"""Rotates the cluster key: makes a generation, and takes it through its stages.

Problem: the command can die at any step, nodes can be away, and a node can be shut out meanwhile.

Idea: the stages are in the nodes' files, and only move up. Each round reads them, and does the next step. So the same
command goes on after a crash, on any node that has the generation.

Invariants:
- Nothing is sealed with a key before a majority of the nodes has it on disk.
- A generation becomes active only while no node that is shut out can have it.
- It ends only with a present key that none of those can have.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from typing import Final, Protocol

import trio

from proxy.monitoring.health.names import listed
from ringstead.errors import RingsteadError
from ringstead.node.keys.exchange import Exchange
from ringstead.node.keys.knowledge import Knowledge, Offer
from ringstead.node.keys.removal import Spread, closed_now, has_majority
from ringstead.node.record import Record
from ringstead.settings.key_generations import GENERATIONS_MAX, KEY_BYTES, Generation, Generations, Stage

GRACE_S: Final = 7 * 86400
"""The default. The console's links to objects last this long."""
PATIENCE_S: Final = 20.0
"""How long it waits for a node that is down and not in maintenance. It may only be restarting."""
RETRY_S: Final = 2.0


class RotationStore(Protocol):
    """What a rotation needs of the object store. The methods raise StoreError, and may be repeated."""

    async def record(self) -> Record:
        """Return the cluster's record, confirmed by a majority."""
        ...

    async def maintenance(self) -> Collection[int]:
        """Return the numbers of the nodes in maintenance."""
        ...

    def agreed_s(self) -> float | None:
        """Return the time of a majority of the clocks, or None."""
        ...

    async def void_invitations(self) -> None:
        """Make all join tokens invalid."""
        ...

    async def deposit(self, generations: Generations) -> None:
        """Store the generations for the holder of the recovery key."""
        ...

    async def renew(self) -> None:
        """Give every key of the keyring a secret that only the present generation opens."""
        ...


@dataclass(frozen=True)
class Order:
    """What the operator has asked for. A `grace_s` of 0 ends the earlier keys at once."""

    grace_s: int = GRACE_S
    without: Collection[int] = ()
    """The nodes that are not waited for, even if they are in maintenance."""


class Rotation:
    """One run of the command. `on_step` hears of finished steps, and `on_wait` of what the run waits for."""

    def __init__(
        self,
        exchange: Exchange,
        store: RotationStore,
        order: Order,
        on_step: Callable[[str], None] = lambda text: None,
        on_wait: Callable[[str], None] = lambda text: None,
        random_bytes: Callable[[int], bytes] = os.urandom,
    ) -> None:
        self._exchange = exchange
        self._files = exchange.files
        self._store = store
        self._order = order
        self._on_step = on_step
        self._on_wait = on_wait
        self._random_bytes = random_bytes
        self._unfinished: set[bytes] = set()
        """The keys that this run has made, or found unfinished."""
        self._patient_until_s = trio.current_time() + (PATIENCE_S if order.grace_s else 0.0)

    async def run(self) -> Spread:
        """Rotate, or finish the rotation that was begun. Raises RingsteadError, StoreError, OSError."""
        self._note_unfinished(self._files.read())
        while True:
            await self._follow_record()
            met = await self._exchange.until_level()
            known = self._files.read()
            newest = known.generations.newest
            holders = {number: offer for number, offer in met.items() if _has(offer, newest)}
            self._note_unfinished(known)
            serves = self._serves(known)
            if serves and newest.stage == Stage.RENEWED:
                return Spread.of(known, holders)
            if obstacle := await self._obstacle(known, holders if known.nodes.is_closed else met):
                self._on_wait(obstacle)
                await trio.sleep(RETRY_S)
            elif not known.nodes.is_closed:
                self._files.change(lambda known: closed_now(known, met))  # noqa: B023
            elif not serves:
                await self._stage()
            elif newest.stage == Stage.STAGED:
                await self._activate(newest, 1 + len(holders))
            else:
                await self._renew(newest)

    def _note_unfinished(self, known: Knowledge) -> None:
        if known.generations.newest.stage < Stage.RENEWED:
            self._unfinished.add(known.generations.newest.key)

    def _serves(self, known: Knowledge) -> bool:
        """Return whether the newest generation is the one to finish. Otherwise another must be made.

        After a break-in, a generation that an ordinary rotation has begun may be known to the intruder too.
        """
        newest = known.generations.newest
        if newest.key not in self._unfinished or known.who_knows([newest]):
            return False
        return bool(self._order.grace_s) or not newest.grace_s

    async def _follow_record(self) -> None:
        """Shut out at once whom the record has removed. Raises RingsteadError if the list has a node that is no member."""
        before = self._files.read().nodes.certificates  # first: a node enters the record before the list
        record = await self._store.record()
        known = self._files.change(lambda known: known.following(record).without(known.removed_by(record)))
        if not known.is_listed:
            raise RingsteadError("this node was shut out; run the command on another one")
        for number in before:
            if known.nodes.is_closed and number in known.nodes.certificates and record.numbered(number) is None:
                raise RingsteadError(
                    f"n{number} is accepted, but is no member; `ringstead node revoke n{number}` first"
                )

    async def _obstacle(self, known: Knowledge, present: Mapping[int, Offer]) -> str:
        """Return what the next step must wait for; empty if nothing. `present` are the nodes that have the last step."""
        absent = [number for number in known.others if number not in present]
        if not has_majority(known, present):
            return f"waiting for {_names(absent)}: most nodes must have the new key; start them, or revoke lost ones"
        awaited = [number for number in absent if number not in self._order.without]
        if not awaited or known.generations.newest.stage == Stage.ACTIVE:
            return ""
        maintenance = await self._store.maintenance()
        if closed := [number for number in awaited if number in maintenance]:
            return f"waiting for {_names(closed)}, in maintenance; --without n{closed[0]} goes on"
        if trio.current_time() < self._patient_until_s:
            return f"waiting for {_names(awaited)}"
        return ""

    async def _stage(self) -> None:
        """Make a generation. Join tokens end first, because a node that was shut out may have one."""
        await self._store.void_invitations()
        key, made_s = self._random_bytes(KEY_BYTES), int(self._store.agreed_s() or 0)

        def with_new(known: Knowledge) -> Knowledge:
            if len(known.generations.all) >= GENERATIONS_MAX:
                raise RingsteadError(f"a cluster has at most {GENERATIONS_MAX:,} keys")
            number, excluded = known.generations.newest.number + 1, known.nodes.ended_serials
            return known.with_generation(
                Generation(number, key, Stage.STAGED, made_s, self._order.grace_s, excluded=excluded)
            )

        made = self._files.change(with_new).generations.newest
        self._unfinished.add(key)
        self._on_step(f"Made the key {made.id}.")

    async def _activate(self, staged: Generation, holder_count: int) -> None:
        """Begin to seal and sign with a generation that enough nodes have."""
        grace_s = min(staged.grace_s, self._order.grace_s)
        now_s = self._store.agreed_s()
        if now_s is None and grace_s:
            self._on_wait("waiting for most clocks to agree; `ringstead status` says which are wrong")
            await trio.sleep(RETRY_S)
            return
        await self._store.deposit(self._files.read().generations)
        active = replace(
            staged, stage=Stage.ACTIVE, grace_s=grace_s, active_s=int(now_s or 0), has_ended_earlier=not grace_s
        )
        known = self._files.change(lambda known: known if known.who_knows([staged]) else known.with_generation(active))
        if known.generations.present.key == staged.key:
            self._on_step(f"{holder_count} of {1 + len(known.others)} nodes have it, and now seal and sign with it.")

    async def _renew(self, active: Generation) -> None:
        """Renew the keyring under an active generation. A run that resumes may shorten its grace."""
        active = replace(active, grace_s=min(active.grace_s, self._order.grace_s))
        known = self._files.change(lambda known: known.with_generation(active))
        await self._store.void_invitations()  # the earlier key could forge a login until now
        await self._store.renew()
        renewed = replace(active, stage=Stage.RENEWED)
        await self._store.deposit(known.generations.with_generation(renewed))
        self._files.change(lambda known: known.with_generation(renewed))
        self._on_step("New objects are encrypted with new keys.")


async def end_earlier_keys(exchange: Exchange) -> Spread:
    """End the grace of the keys before the present one. Raises RingsteadError, OSError."""
    await exchange.until_level()
    known = exchange.files.change(
        lambda known: (
            known.with_generation(replace(known.generations.present, has_ended_earlier=True))
            if known.generations.is_rotated
            else known
        )
    )
    met = await exchange.until_level()
    present = known.generations.present
    return Spread.of(exchange.files.read(), {number: offer for number, offer in met.items() if _has(offer, present)})


def _has(offer: Offer, generation: Generation) -> bool:
    """Return whether a node has this generation, at its stage or a later one."""
    theirs = None if offer.generations is None else offer.generations.find(generation.key)
    return theirs is not None and theirs.merged(generation) == theirs


def _names(numbers: list[int]) -> str:
    return listed([f"n{number}" for number in numbers], "and")
