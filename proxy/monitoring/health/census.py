"""Asks the devices where the fragments of bodies are now.

Problem: the rebuilders count damaged bodies, but each only those of its own groups, and as of its last round. A count from
before a device was wiped says that all is well.

Idea: ask the devices for their digests of each placement group. A group is complete if as many devices as its width hold
the same bodies, each index once. Then only its values of K have to be looked up. Other groups are listed.

Fragments that no record names, such as those of an upload under way or of a deleted object, must raise no alarm. So bodies
that lack the same number of fragments count only if one of them still lacks them while its record names it.

A plain census reads one page of a group, and tries a few bodies of each kind. It can miss single bodies in a large cluster,
which the rebuilders find. A thorough one reads everything that is not complete.

Invariants: it changes nothing; a cluster without fragments costs one question to each device; a thorough census that has
finished never shows a body with more fragments than it has.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import trio

from proxy.monitoring.health.bodies import Census, Held, Spread
from proxy.store.bodies.fragments import Fragment, ask_each, find_fragments, listed_fragment, stores_fragments
from proxy.store.model import StoreError, Unavailable
from proxy.store.policies.group_digests import syndrome
from proxy.store.policies.policy import StoragePolicy
from proxy.store.replicas.cluster import Cluster, Replica
from proxy.store.replicas.newest import find_version
from proxy.store.store import ObjectStore
from ring.layout_plan import home_ids
from ring.layouts import DEVICE_CLASSES, GROUP_BITS, WIDTH_MAX, Layout, width_of
from storage_node.fragments import BODY_ID_BYTES, PROTOCOL_OF_FRAGMENTS, body_id_of
from storage_node.wire.operations import FoundDigests, FoundEntries, GetDigests, ListEntries, Space

USUAL_S_MAX: Final = 10.0
THOROUGH_S_MAX: Final = 60.0
"""The timeout for a command that nobody but its caller waits for."""
ANSWER_S_MAX: Final = 2.0
"""The timeout for the table of policies, for a record, and for a body's fragments."""
PLAIN_PAGE: Final = 16
PAGE: Final = 512
"""The page size of a thorough census, and of the sample from which a device's fragments are estimated."""
EXAMPLES_KEPT: Final = 4
"""Bodies of one spread in one group."""
EXAMPLES_TRIED: Final = 32
"""Bodies of one kind, in a plain census."""
_TASKS: Final = 8
_FAMILY_BITS: Final = 16 - GROUP_BITS
_LAST: Final = b"\xff"
"""No fragment has this index or this K."""


@dataclass
class _Listed:
    """What a group held when it had these digests, which are by device id."""

    digests: Mapping[int, int]
    complete: bool
    examples: dict[Spread, list[Fragment]] = field(default_factory=dict)


class CensusTaker:
    """Takes censuses of one cluster. A group is listed again only if its digests have changed."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._cluster: Cluster = store.cluster
        self._listed: dict[int, _Listed] = {}

    async def take(
        self,
        answering: Collection[int] | None = None,
        *,
        thorough: bool = False,
        sizes: bool = False,
        within_s: float = USUAL_S_MAX,
    ) -> Census:
        """A census of the devices with these ids, or of all that are connected. `sizes` fills in `Census.held`.

        It is unfinished if a device in `answering` is silent, or if all are: the caller takes them to be up.
        """
        replicas = {
            number: replica
            for number, replica in self._cluster.replicas.items()
            if stores_fragments(replica) and (answering is None or number in answering)
        }
        policies = await self._policies() if replicas else ()
        census = Census(policies=policies, finished=False)
        with trio.move_on_after(within_s), suppress(Unavailable):
            digests, answered = await _group_digests(replicas)
            await self._list_all(replicas, digests, thorough)
            spreads = self._with_absent(await self._named(replicas, thorough), policies, answered)
            finished = self._expected(answering or ()) <= answered and bool(answered or not replicas)
            census = Census(spreads, policies, finished=finished, lacks_sizes=sizes)
            if sizes:
                census = replace(census, held=await _held(replicas, digests), lacks_sizes=False)
        return census

    async def take_for_loss(
        self, answering: Collection[int] | None = None, *, sizes: bool = False, within_s: float = THOROUGH_S_MAX
    ) -> Census:
        """A thorough census, for those who decide to give devices up. If that takes too long, a plain one, unfinished."""
        census = await self.take(answering, thorough=True, sizes=sizes, within_s=within_s)
        return census if census.finished else replace(await self.take(answering, sizes=sizes), finished=False)

    def _expected(self, answering: Collection[int]) -> set[int]:
        """Return those of these devices whose protocol has fragments, even if they have disconnected since."""
        return {
            number
            for number, replica in self._cluster.replicas.items()
            if number in answering and replica.client.version >= PROTOCOL_OF_FRAGMENTS
        }

    async def _policies(self) -> tuple[StoragePolicy, ...]:
        with trio.move_on_after(ANSWER_S_MAX), suppress(StoreError):
            return (await self._store.policies.table()).policies
        return ()

    async def _list_all(
        self, replicas: Mapping[int, Replica], digests: Mapping[int, Mapping[int, int]], thorough: bool
    ) -> None:
        """Bring `_listed` up to date. Raises Unavailable."""
        self._listed = {} if thorough else {group: one for group, one in self._listed.items() if group in digests}
        waiting, failures = iter(digests.items()), []

        async def work() -> None:
            try:
                for group, by_device in waiting:
                    self._listed[group] = await _list(replicas, group, by_device, self._listed.get(group), thorough)
            except Unavailable as error:
                failures.append(error)

        async with trio.open_nursery() as nursery:
            for _ in range(_TASKS):
                nursery.start_soon(work)
        if failures:
            raise failures[0]

    async def _named(self, replicas: Mapping[int, Replica], thorough: bool) -> list[tuple[int, Spread]]:
        """The spreads with their groups, except the kinds of which no body is in use."""
        kinds: dict[tuple[Layout, int], list[tuple[int, Spread, list[Fragment]]]] = {}
        for group, listed in self._listed.items():
            for spread, examples in listed.examples.items():
                kinds.setdefault((spread.layout, len(spread.holders)), []).append((group, spread, examples))
        found = []
        for (layout, count), kind in kinds.items():
            bodies = [example for _, _, examples in kind for example in examples]
            untried = thorough and count >= layout.data_count and any(len(one[2]) == EXAMPLES_KEPT for one in kind)
            tried = bodies if thorough else bodies[:: 1 + len(bodies) // EXAMPLES_TRIED]
            if count == layout.width or untried or await self._any_lacks(replicas, tried, count):
                found += [(group, spread) for group, spread, _ in kind]
        return found

    async def _any_lacks(self, replicas: Mapping[int, Replica], examples: Sequence[Fragment], count: int) -> bool:
        """Whether one of these bodies has at most `count` fragments while it is in use."""
        for example in examples:
            if await self._may_be_named(example):
                now = await find_fragments(self._cluster, example.body.id, ANSWER_S_MAX, replicas.values())
                if len(_holders(now)) <= count and await self._may_be_named(example):
                    return True
        return False

    async def _may_be_named(self, fragment: Fragment) -> bool:
        with trio.move_on_after(ANSWER_S_MAX), suppress(StoreError):
            record = (await find_version(self._cluster, fragment.record_key, data=False)).entry
            return record is not None and body_id_of(record.meta) == fragment.body.id
        return True

    def _with_absent(
        self, spreads: Sequence[tuple[int, Spread]], policies: Sequence[StoragePolicy], answered: Collection[int]
    ) -> frozenset[Spread]:
        """Add to the spreads the devices that did not answer, and the groups that lie on no others."""
        absent = frozenset(self._cluster.replicas.keys() - answered)
        if not absent or not answered:
            return frozenset(spread for _, spread in spreads)
        in_use = {spread.layout for _, spread in spreads}
        homes = {
            layout: [home_ids(ring, layout).tolist() for ring in self._cluster.rings]
            for layout in in_use.union(policy.layout for policy in policies)
        }
        found = set()
        for group, spread in spreads:
            layout = spread.layout
            home = (number for table in homes[layout] for number in table[group - layout.groups[0]])
            found.add(
                spread if len(spread.holders) == layout.width else spread._replace(away=absent.intersection(home))
            )
        for layout, tables in homes.items():
            distinct = {frozenset(home) for table in tables for home in table if home}
            if layout in in_use or all(home <= absent for home in distinct):
                found.update(Spread(layout, frozenset(), home) for home in distinct if home <= absent)
        return frozenset(found)


async def _group_digests(replicas: Mapping[int, Replica]) -> tuple[dict[int, dict[int, int]], set[int]]:
    """Return the digests that are not empty, by group and device id, and the devices that answer. Raises Unavailable."""
    coarse = await _digests(replicas.values(), 0, 0, _FAMILY_BITS)
    found: dict[int, dict[int, int]] = {}
    for family in range(len(DEVICE_CLASSES) * WIDTH_MAX):
        holders = [replicas[number] for number, families in coarse.items() if family in families]
        answers = await _digests(holders, _FAMILY_BITS, family, GROUP_BITS)
        if len(answers) < len(holders):
            raise Unavailable("a device has stopped answering")
        for number, groups in answers.items():
            for within, digest in groups.items():
                found.setdefault(family << GROUP_BITS | within, {})[number] = digest
    return found, set(coarse)


async def _digests(
    replicas: Collection[Replica], bits: int, prefix: int, fan_out_bits: int
) -> dict[int, dict[int, int]]:
    answers = await ask_each(replicas, GetDigests(Space.FRAGMENT, bits, prefix, fan_out_bits))
    return {
        number: {at: digest for at, digest in enumerate(map(int.from_bytes, answer.digests)) if digest}
        for number, answer in answers.items()
        if isinstance(answer, FoundDigests)
    }


async def _list(
    replicas: Mapping[int, Replica], group: int, digests: Mapping[int, int], before: _Listed | None, thorough: bool
) -> _Listed:
    """Find out which fragments of a group the devices hold. Raises Unavailable.

    A group that stays complete on the same devices is taken to keep its values of K.
    """
    width = width_of(group)
    listed = _Listed(digests, len(digests) == width and not syndrome(digests, digests.keys(), width))
    if before is not None:
        stays_complete = before.complete and listed.complete and before.digests.keys() == digests.keys()
        if stays_complete or before.digests == digests:
            return before
    asked = [replicas[number] for number in digests]
    asked, limit = (asked[:1], 1) if listed.complete else (asked, PAGE if thorough else PLAIN_PAGE)
    start, end = group.to_bytes(2), group.to_bytes(2) + _LAST
    while start:
        bodies, last_id = await _page(asked, ListEntries(Space.FRAGMENT, start, end, limit))
        for fragments in bodies:
            holders = frozenset(digests) if listed.complete else _holders(fragments)
            examples = listed.examples.setdefault(Spread(fragments[0].body.layout, holders), [])
            if len(examples) < EXAMPLES_KEPT:
                examples.append(fragments[0])
        behind = last_id if thorough and not listed.complete else last_id[:3] + _LAST * (BODY_ID_BYTES - 3)
        start = last_id and behind + _LAST
    return listed


async def _page(replicas: Sequence[Replica], question: ListEntries) -> tuple[list[list[Fragment]], bytes]:
    """The fragments of the bodies that all listings cover, and the last of their ids if there are more."""
    answers = await ask_each(replicas, question)
    pages = [(one, page) for one in replicas if isinstance(page := answers.get(one.device.id), FoundEntries)]
    if len(pages) < len(replicas):
        raise Unavailable("a device has stopped answering")
    last_id = min((page.entries[-1].hash[:BODY_ID_BYTES] for _, page in pages if page.truncated), default=b"")
    bodies: dict[bytes, list[Fragment]] = {}
    for replica, page in pages:
        for entry in page.entries:
            fragment = listed_fragment(replica, entry)
            if fragment is not None and (not last_id or fragment.body.id <= last_id):
                bodies.setdefault(fragment.body.id, []).append(fragment)
    return list(bodies.values()), last_id


def _holders(fragments: Sequence[Fragment]) -> frozenset[int]:
    """One device for each index. A second copy, as while a fragment moves, adds nothing."""
    return frozenset({fragment.number: fragment.replica.device.id for fragment in fragments}.values())


async def _held(
    replicas: Mapping[int, Replica], digests: Mapping[int, Mapping[int, int]]
) -> dict[tuple[int, Layout], Held]:
    """Ids are random, so the first page of a device's groups of one width is a fair sample of them all."""
    group_counts = Counter((group >> GROUP_BITS, number) for group, holders in digests.items() for number in holders)
    found: dict[tuple[int, Layout], Held] = {}
    for (family, number), group_count in group_counts.items():
        start, end = ((first << GROUP_BITS).to_bytes(2) for first in (family, family + 1))
        bodies, last_id = await _page([replicas[number]], ListEntries(Space.FRAGMENT, start, end, PAGE))
        sample, scale = [fragment.body for fragments in bodies for fragment in fragments], 1.0
        if last_id and sample:
            covered = len({body.group for body in sample}) - 1 + (1 + int.from_bytes(last_id[3:9])) / 2**48
            scale = max(1.0, group_count / covered)
        for layout in {body.layout for body in sample}:
            sizes = [body.fragment_bytes for body in sample if body.layout == layout]
            found[number, layout] = Held(round(len(sizes) * scale), round(sum(sizes) * scale))
    return found
