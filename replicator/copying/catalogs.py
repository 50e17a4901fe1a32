"""Settling one account or container on which devices differ: its own state, and its rows.

The decision is in catalog_plan.py. The order of doing: a state that is alive is joined before rows are sent, so that they
find their catalog; one that is deleted is joined after, since a device refuses to delete what has live rows. Rows are
compared by the catalog's digest of them all, and only where that differs listed side by side.

A catalog that is being written to differs between any two moments at which replicas are asked. It is left alone while its
latest row is seconds old, unless the difference has lasted: then it is done all the same, row by row, leaving out the young.
That takes seconds for a large one, so its digests are sampled first: replicas that differ only by writes in flight soon pass
through the same state.

A device may have the rows of a catalog and have lost the catalog's own record, its name with it, to rot: then it says
nothing of it, though its digest shows that something is there. It is given the state that the others have; from then on it
is a replica, or a handoff, like any other.

Invariants: as in objects.py, a handoff's rows and catalogs are removed as exactly what was listed, after every primary has
confirmed each of them; a catalog whose fate is in doubt stays as it is until all primaries have been heard.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

import structlog

from replicator.comparing.differences import Concerned
from replicator.comparing.listing import gather, list_rows
from replicator.copying.catalog_plan import (
    CatalogPlan,
    CatalogState,
    CatalogVerdict,
    buried,
    join,
    latest_change,
    plan_catalog,
    plan_row,
    put_row,
    restored,
    row_version,
)
from replicator.copying.objects import Manner, Outcome
from replicator.copying.old_copies import Judgement, OldCopies, only_old
from replicator.copying.transfer import Moved
from replicator.peers import Peers, submit_all
from replicator.throttle import Throttle
from storage_node.timestamp import Clock
from storage_node.wire.operations import (
    Answer,
    Catalog,
    ForgetCatalog,
    ForgetRow,
    FoundCatalog,
    GetCatalog,
    JoinCatalog,
    Operation,
    Row,
    Status,
)

ROW_BYTES: Final = 100
"""What a row costs on the wire beside its name and payload, about."""
DIGEST_SAMPLES: Final = 32
"""The samples of a busy catalog, before its rows are listed. All of them cost about as much as a page of rows."""

log = structlog.get_logger("replicator")


class CatalogSettler:
    """Makes the devices of `peers` agree on accounts and containers. `clock` stamps catalogs that are restored."""

    def __init__(self, peers: Peers, throttle: Throttle, moved: Moved, clock: Clock, old_copies: OldCopies) -> None:
        self._old_copies = old_copies
        self._peers = peers
        self._throttle = throttle
        self._moved = moved
        self._clock = clock

    async def settle(
        self,
        space: int,
        hash_: bytes,
        key: bytes,
        concerned: Concerned,
        manner: Manner,
        nameless: Collection[int] = (),
        expected: frozenset[int] = frozenset(),
    ) -> Outcome:
        """Settle one catalog, whose name those devices have lost. Does not raise for what devices do.

        The outcome is empty only if all `expected` devices have answered and agree.
        """
        answers = await gather(self._peers, concerned.everyone, GetCatalog(space, hash_, key))
        held = {device: answer.catalog for device, answer in answers.items() if isinstance(answer, FoundCatalog)}
        old = self._old_copies.devices.intersection(held)
        if old and (judged := await self._judge(space, hash_, key, held, old, manner)) is not None:
            return judged
        plan = plan_catalog(held, concerned.primaries)
        agreed = Outcome() if expected.issubset(held) else Outcome(left=1)
        if plan is None:
            return agreed
        found = [catalog for catalog in held.values() if catalog is not None]
        young = manner.is_young(max(map(latest_change, found)))
        if young and not manner.takeover:
            return Outcome(young=1)
        only_rows = not plan.lacking and not plan.surplus and not nameless
        if only_rows and not plan.rows_differ:
            return agreed
        if only_rows and young and await self._rows_meet(GetCatalog(space, hash_, key), tuple(held)):
            return agreed
        job = _CatalogJob(self, space, hash_, key, held, concerned, manner, frozenset(nameless))
        if await job.run(plan):
            return Outcome(left=1, excused=1) if job.excused else Outcome(settled=1)
        return Outcome(left=1)

    async def _rows_meet(self, question: GetCatalog, devices: tuple[int, ...]) -> bool:
        """Whether all devices come to show the same digest of rows, each at some moment from now on."""
        shown: dict[int, set[bytes]] = {device: set() for device in devices}
        for _ in range(DIGEST_SAMPLES):
            answers = await gather(self._peers, devices, question)
            for device in devices:
                answer = answers.get(device)
                if not isinstance(answer, FoundCatalog) or answer.catalog is None:
                    return False
                shown[device].add(answer.catalog.digest)
            if set.intersection(*shown.values()):
                return True
        return False

    async def _judge(
        self,
        space: int,
        hash_: bytes,
        key: bytes,
        held: Mapping[int, Catalog | None],
        old: Collection[int],
        manner: Manner,
    ) -> Outcome | None:
        """What became of a catalog of which only old copies know something; None: it is as any other.

        Where the others have it too, an old copy may have it from an earlier life, with settings that went with that. It is
        removed there, and given back as the others have it.
        """
        others = [catalog for device, catalog in held.items() if catalog is not None and device not in old]
        doubtful = {
            device: catalog
            for device in old
            if (catalog := held[device]) is not None and (not others or join([*others, catalog]) != join(others))
        }
        if not doubtful:
            return None
        latest = max(map(latest_change, doubtful.values()))
        if manner.is_young(latest):
            return Outcome(young=1)
        judgement = self._old_copies.judge(space, hash_, tuple(held), latest)
        if judgement is Judgement.NEWS:
            return None
        if judgement is Judgement.GONE:
            for device in doubtful:
                await self._remove(space, hash_, key, device)
        return Outcome(left=1)

    async def _remove(self, space: int, hash_: bytes, key: bytes, device: int) -> None:
        """Remove a catalog and its rows from one device, as far as that goes."""
        peer = self._peers.by_id[device]
        async for beside, _ in list_rows(self._peers, space, hash_, key, (device,)):
            await submit_all(
                [
                    (peer, ForgetRow(space, hash_, name, row.timestamp, row.sub_timestamp))
                    for name, rows in beside.items()
                    for row in rows.values()
                ]
            )
        answer = await peer.call(GetCatalog(space, hash_, key))
        if isinstance(answer, FoundCatalog) and (catalog := answer.catalog) is not None:
            times = catalog.created_timestamp, catalog.deleted_timestamp, catalog.touched_timestamp
            await peer.call(ForgetCatalog(space, hash_, key, *times, dict(catalog.meta)))
            self._moved.forgotten += 1


class _CatalogJob:
    """One catalog being settled."""

    def __init__(
        self,
        settler: CatalogSettler,
        space: int,
        hash_: bytes,
        key: bytes,
        held: dict[int, Catalog | None],
        concerned: Concerned,
        manner: Manner,
        nameless: frozenset[int],
    ) -> None:
        self._peers = settler._peers
        self._throttle = settler._throttle
        self._moved = settler._moved
        self._clock = settler._clock
        self._old_copies = settler._old_copies
        self._space = space
        self._hash = hash_
        self._key = key
        self._held = held
        self._primaries = concerned.primaries
        self._manner = manner
        self._answered = tuple(held)
        self._nameless = nameless.intersection(held)
        self._may_lag = self._peers.may_lag(hash_, manner.full)
        self.excused = False
        """A full device lacks something, and a move does not wait for it. Handoffs keep their copies."""

    async def run(self, plan: CatalogPlan) -> bool:
        """Carry out a plan; whether all is settled now, except for what is `excused`."""
        verdict = plan.verdict
        if verdict is CatalogVerdict.WAIT:
            return False
        if verdict is CatalogVerdict.ASK_ROWS:
            alive = await self._any_row_alive()
            if alive is None:
                return False
            verdict = CatalogVerdict.RESTORE if alive else CatalogVerdict.DELETE
        lacking = set(plan.lacking)
        state = plan.joined
        burial = 0
        if verdict is CatalogVerdict.RESTORE:
            state, lacking = self._restored(), set(self._primaries).intersection(self._held)
        elif verdict is CatalogVerdict.DELETE or (not state.life.live and self._any_row_counted()):
            burial = state.life.deleted
        late = lacking.intersection(plan.opponents) if not state.life.live else set()
        done = await self._join(state, (lacking | self._nameless) - late)
        rows_home = await self._settle_rows(burial) if plan.rows_differ or plan.surplus or burial else True
        done = await self._join(state, late) and done
        home = done and rows_home and set(self._primaries).issubset(self._held) and not self._nameless
        if plan.surplus and not self.excused:
            return home and await self._forget_catalog(plan)
        return home

    def _restored(self) -> CatalogState:
        found = [catalog for catalog in self._held.values() if catalog is not None]
        for catalog in found:
            self._clock.observe(max(catalog.deleted_timestamp, latest_change(catalog)), self._key)
        log.warning("a deletion that failed half-way is undone", catalog=self._key.decode("utf-8", "replace"))
        return restored(found, self._clock.stamp(self._key))

    async def _join(self, state: CatalogState, devices: set[int]) -> bool:
        """Give devices the state; whether all have it now."""
        operation = JoinCatalog(self._space, self._hash, self._key, *state.life, state.meta)
        answers = await self._send({device: [operation] for device in devices}, len(self._key) + ROW_BYTES)
        self._moved.catalogs += sum(answer.status == Status.APPLIED for _, _, answer in answers)
        return self._excuse({device for device, _, answer in answers if answer.status != Status.APPLIED})

    def _excuse(self, lacking: set[int]) -> bool:
        """Whether a move waits for none of these devices."""
        self.excused |= bool(lacking)
        return lacking <= self._may_lag

    # -------------------------------------------------------------------------------------------------------------- rows

    async def _any_row_alive(self) -> bool | None:
        """Whether a row is alive once those of all replicas are joined; None: not all primaries have said."""
        old = self._old_copies.devices
        holders = tuple(device for device in self._holders() if device not in old) or self._holders()
        async for beside, answered in list_rows(self._peers, self._space, self._hash, self._key, holders):
            if len(answered) < len(holders):
                return None
            for held in beside.values():
                if not max(held.values(), key=row_version).deleted:
                    return True
        return False

    def _any_row_counted(self) -> bool:
        """Whether a replica of a deleted catalog has live rows all the same: it had lost the catalog's name before."""
        return any(catalog is not None and catalog.row_count for catalog in self._held.values())

    def _holders(self) -> tuple[int, ...]:
        return tuple(device for device, catalog in self._held.items() if catalog is not None)

    async def _settle_rows(self, burial: int) -> bool:
        """Bring every row to every primary (dead, with a `burial`), and away from others; whether all are home."""
        home = True
        holders = self._holders()
        async for beside, answered in list_rows(self._peers, self._space, self._hash, self._key, holders):
            silent = set(holders) - set(answered)
            if silent:
                return False
            home = await self._settle_page(beside, burial) and home
        return home

    async def _settle_page(self, beside: Mapping[bytes, Mapping[int, Row]], burial: int) -> bool:
        sends: dict[int, list[Operation]] = {}
        waits: dict[bytes, set[int]] = {}
        surplus: dict[bytes, tuple[tuple[int, Row], ...]] = {}
        size_bytes = 0
        home = True
        old = self._old_copies.devices.intersection(self._answered)
        for name, held in beside.items():
            if old and (doubtful := only_old(held, old, row_version)) and await self._judge_row(name, doubtful):
                home = False
                continue
            plan = plan_row(held, self._answered, self._primaries)
            newest, lacking = plan.newest, plan.lacking
            if burial and not newest.deleted:
                newest, lacking = buried(newest, burial), tuple(set(self._primaries).intersection(self._answered))
            elif self._manner.is_young(max(newest.timestamp, newest.sub_timestamp)) and lacking:
                home = False
                continue
            operation = put_row(self._space, self._hash, newest)
            for device in lacking:
                sends.setdefault(device, []).append(operation)
                size_bytes += ROW_BYTES + len(name) + len(newest.payload)
            waits[name] = set(self._primaries) - (set(plan.confirmed) - set(lacking))
            if plan.surplus:
                surplus[name] = plan.surplus
        for device, operation_, answer in await self._send(sends, size_bytes):
            if answer.status == Status.APPLIED:
                self._moved.rows += 1
                waits[operation_.name].discard(device)  # type: ignore[union-attr]
        if surplus:
            home = await self._forget_rows(surplus, waits) and home
        return home and self._excuse(set().union(*waits.values()))

    async def _judge_row(self, name: bytes, doubtful: Mapping[int, Row]) -> bool:
        """Whether a row that only old copies hold, or hold newer than others, is dealt with; False: it is as any other."""
        latest = max(max(row_version(row)) for row in doubtful.values())
        if self._manner.is_young(latest):
            return True
        judgement = self._old_copies.judge(self._space, self._hash, self._answered, latest)
        if judgement is Judgement.GONE:
            await self._send(
                {
                    device: [ForgetRow(self._space, self._hash, name, row.timestamp, row.sub_timestamp)]
                    for device, row in doubtful.items()
                },
                0,
            )
        return judgement is not Judgement.NEWS

    async def _forget_rows(
        self, surplus: Mapping[bytes, tuple[tuple[int, Row], ...]], waits: Mapping[bytes, set[int]]
    ) -> bool:
        forgets: dict[int, list[Operation]] = {}
        for name, copies in surplus.items():
            if not waits[name]:
                for device, row in copies:
                    forget = ForgetRow(self._space, self._hash, name, row.timestamp, row.sub_timestamp)
                    forgets.setdefault(device, []).append(forget)
        answers = await self._send(forgets, 0)
        return all(answer.status in (Status.APPLIED, Status.MISSING) for _, _, answer in answers)

    async def _forget_catalog(self, plan: CatalogPlan) -> bool:
        """Remove the handoffs' catalogs, that have lost their rows and are as they were listed."""
        forgets: dict[int, list[Operation]] = {}
        for device in plan.surplus:
            catalog = self._held[device]
            if catalog is not None:
                times = catalog.created_timestamp, catalog.deleted_timestamp, catalog.touched_timestamp
                forget = ForgetCatalog(self._space, self._hash, self._key, *times, dict(catalog.meta))
                forgets[device] = [forget]
        answers = await self._send(forgets, 0)
        gone = sum(answer.status in (Status.APPLIED, Status.MISSING) for _, _, answer in answers)
        self._moved.forgotten += gone
        return gone == len(plan.surplus)

    async def _send(
        self, operations: Mapping[int, list[Operation]], size_bytes: int
    ) -> list[tuple[int, Operation, Answer]]:
        """Send each device its operations at once, and wait for all answers."""
        for device in operations if size_bytes else ():
            await self._throttle.take(device, size_bytes // len(operations))
        requests = [(device, operation) for device, batch in operations.items() for operation in batch]
        answers = await submit_all([(self._peers.by_id[device], operation) for device, operation in requests])
        self._moved.bytes += size_bytes
        return [(*request, answer) for request, answer in zip(requests, answers, strict=True)]
