"""Writes fragments of an existing body, and removes surplus copies.

Rebuilding, moving and replacing are one loop over the stripes. `UnitReader` gives each wanted unit from a copy if there is a
sound one, so a move decodes nothing. Otherwise it reads K units once, for all that are wanted.

Two nodes can disagree about which of two copies is surplus. So the remover first lists the surplus copy, then gives the kept
copy a `meta_timestamp` that it never had, and then removes the surplus at exactly the listed version. Both removals could
succeed only if each node had listed after the other's second step, which is impossible.

A short fragment that is only rebuilt travels as in an upload, so that several share a frame and a sync. It gets no fresh
`meta_timestamp`, and needs none: no removal rests on it before it is confirmed.

Invariants: a copy is removed only for one that was just written or read whole; every copy keeps the body's `timestamp`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Protocol

import trio

from proxy.store.bodies.fragments import Fragment, find_fragments, remove_fragments
from proxy.store.bodies.units import UnitReader
from proxy.store.model import Unavailable
from proxy.store.policies.body import UNIT_BYTES, Body
from proxy.store.policies.repair_plan import Copy, RepairPlan
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.quorum import Gather
from proxy.store.replicas.sender import COMMIT_TIMEOUT_S
from storage_node.fragments import BODY_ID_BYTES, fragment_key
from storage_node.wire.client import BulkFailed, BulkWrite, PutBlobHeader
from storage_node.wire.frames import Buffer
from storage_node.wire.operations import SHORT_FRAGMENT_BYTES_MAX, PutFragment, Status, UpdateObject


class Meter(Protocol):
    """Counts the bytes that repair moves, and slows it down."""

    async def after_read(self, size_bytes: int) -> None:
        """Called after `size_bytes` were read."""

    async def before_write(self, device: int, size_bytes: int) -> None:
        """Wait until so many bytes may go to that device."""


async def carry_out(cluster: Cluster, plan: RepairPlan, fragments: Sequence[Fragment], meter: Meter) -> None:
    """Do what a plan says for the body of these listed fragments. Raises Unavailable if some of it could not be done."""
    listed = {Copy(fragment.replica.device.id, fragment.number): fragment for fragment in fragments}
    written = (*plan.rebuilds, *plan.moves)
    if any(copy.device not in cluster.replicas for copy in written):
        raise Unavailable("the ring has changed")
    targets = {copy.number: cluster.replicas[copy.device] for copy in written}
    if written and is_short(plan, fragments[0].body):
        await _put_short(cluster, fragments, targets, meter)
    elif written:
        async with _sent(cluster, fragments, targets, meter) as writes:
            stored = [await _commit(cluster, write, fragments[0], number) for number, write in writes.items()]
        if sum(stored) < len(targets):
            raise Unavailable("a device did not take its fragment")
    for keeper in dict.fromkeys(keeper for _, keeper in plan.removals if keeper not in written):
        await _confirm(cluster, listed[keeper], meter)
    if await remove_fragments(listed[surplus] for surplus, _ in plan.removals) < len(plan.removals):
        raise Unavailable("a surplus copy has changed, or its device does not answer")


def is_short(plan: RepairPlan, body: Body) -> bool:
    """Whether a plan's fragments are sent as requests, without a bulk connection."""
    return body.fragment_bytes <= SHORT_FRAGMENT_BYTES_MAX and not plan.moves and not plan.removals


async def _put_short(
    cluster: Cluster, sources: Sequence[Fragment], targets: Mapping[int, Replica], meter: Meter
) -> None:
    """Write short fragments as an upload does. Raises Unavailable."""
    body, key, timestamp = sources[0].body, fragment_key(sources[0].record_key), sources[0].timestamp
    units: dict[int, list[Buffer]] = {number: [] for number in targets}

    async def keep(number: int, unit: Buffer) -> None:
        await meter.before_write(targets[number].device.id, len(unit))
        units[number].append(unit)

    await _read_units(cluster, sources, list(targets), meter, keep)
    gather = Gather(len(targets) + 1)
    for number, parts in units.items():
        data = memoryview(parts[0]) if len(parts) == 1 else b"".join(parts)
        put = PutFragment(body.fragment_hash(number), key, timestamp, body.pack(), data)
        gather.ask(targets[number], put, COMMIT_TIMEOUT_S)
    await gather.wait()
    if sum(answer.status == Status.APPLIED for _, answer in gather.answers) < len(targets):
        raise Unavailable("a device did not take its fragment")


async def replace_fragment(cluster: Cluster, device: int, hash_: bytes, meter: Meter) -> bool:
    """Replace a damaged fragment, once all of it has been sent anew. False: that is not possible now."""
    fragments = await find_fragments(cluster, hash_[:BODY_ID_BYTES])
    damaged = next((one for one in fragments if (one.replica.device.id, one.number) == (device, hash_[-1])), None)
    if damaged is None:
        return False
    try:
        async with _sent(cluster, fragments, {damaged.number: damaged.replica}, meter) as writes:
            if not await remove_fragments([damaged]):
                return False
            return await _commit(cluster, writes[damaged.number], damaged, damaged.number)
    except Unavailable:
        return False


@asynccontextmanager
async def _sent(
    cluster: Cluster, sources: Sequence[Fragment], targets: Mapping[int, Replica], meter: Meter
) -> AsyncIterator[dict[int, BulkWrite]]:
    """Send the fragments, and yield by index the transfers that wait for their commit.

    Raises Unavailable if there is none.
    """
    writes: dict[int, BulkWrite] = {}

    async def send(number: int, unit: Buffer) -> None:
        if number in writes:
            await meter.before_write(targets[number].device.id, len(unit))
            try:
                await writes[number].send(unit)
            except BulkFailed:
                await writes.pop(number).abort()
        if not writes:
            raise Unavailable("no device takes these fragments")

    try:
        for number, replica in targets.items():
            try:
                writes[number] = await replica.client.open_write()
            except BulkFailed:
                continue
        if not writes:
            raise Unavailable("no device takes these fragments")
        await _read_units(cluster, sources, list(writes), meter, send)
        yield writes
    finally:
        with trio.CancelScope(shield=True):
            for write in writes.values():
                await write.abort()


async def _read_units(
    cluster: Cluster,
    sources: Sequence[Fragment],
    wanted: Sequence[int],
    meter: Meter,
    take: Callable[[int, Buffer], Awaitable[None]] | None = None,
    *,
    search: bool = True,
) -> None:
    """Give every unit of the wanted fragments to `take`, stripe by stripe. Raises Unavailable."""
    body = sources[0].body
    size_bytes, counted_bytes = body.fragment_bytes, 0
    reader = UnitReader(cluster, body, sources[0].record_key, sources, search=search)
    try:
        await reader.load(wanted)
        for start in range(0, size_bytes, UNIT_BYTES):
            units = await reader.read(wanted, start, min(start + UNIT_BYTES, size_bytes), lambda _: size_bytes)
            await meter.after_read(reader.read_bytes - counted_bytes)
            counted_bytes = reader.read_bytes
            if take is not None:
                for number, unit in zip(wanted, units, strict=True):
                    await take(number, unit)
    finally:
        await reader.aclose()


async def _commit(cluster: Cluster, write: BulkWrite, sibling: Fragment, number: int) -> bool:
    body, key, fresh = sibling.body, fragment_key(sibling.record_key), _fresh_version(cluster, sibling)
    header = PutBlobHeader(body.fragment_hash(number), key, sibling.timestamp, body.pack(), meta_timestamp=fresh)
    try:
        return (await write.commit(header)).status == Status.APPLIED
    except BulkFailed:
        return False


async def _confirm(cluster: Cluster, kept: Fragment, meter: Meter) -> None:
    """Check that a copy is sound, and cancel every removal of it that was decided before. Raises Unavailable."""
    await _read_units(cluster, [kept], [kept.number], meter, search=False)
    hash_, key = kept.body.fragment_hash(kept.number), fragment_key(kept.record_key)
    update = UpdateObject(hash_, key, kept.timestamp, _fresh_version(cluster, kept), kept.body.pack())
    if (await kept.replica.client.call(update)).status != Status.APPLIED:
        raise Unavailable("the copy that was to be kept has changed, or its device takes no writes")


def _fresh_version(cluster: Cluster, fragment: Fragment) -> int:
    """A `meta_timestamp` above the fragment's that no other writer uses."""
    key = fragment_key(fragment.record_key)
    cluster.observe(key, fragment.meta_timestamp)
    return max(cluster.stamp(key), fragment.meta_timestamp + 1)
