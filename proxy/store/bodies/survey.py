"""Finds the bodies whose fragments are out of order, without listing the others.

Devices are asked for one digest of each *family*: the 1,024 groups of one width and class. A family is looked into only if
it holds anything and has changed since it was last found in order. A group that differs is listed, and one that is too large
for a page is first narrowed down by finer digests.

Invariants: devices of earlier protocols are never asked; at most a page of each device is in memory.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import trio

from proxy.store.bodies.fragments import Fragment, ask_each, listed_fragment, stores_fragments
from proxy.store.model import Unavailable
from proxy.store.policies.group_digests import Syndrome, syndrome
from proxy.store.replicas.cluster import Cluster, Replica
from ring.layouts import DEVICE_CLASSES, GROUP_BITS, WIDTH_MAX, width_of
from storage_node.fragments import BODY_ID_BYTES
from storage_node.wire.operations import HASH_BYTES, FoundDigests, FoundEntries, GetDigests, ListEntries, Space

PAGE: Final = 256
"""Fragments of one device in one listing. No body has more, since its index is one byte."""
_NUMBER_BITS: Final = 16
_FAMILY_BITS: Final = _NUMBER_BITS - GROUP_BITS
_HASH_BITS: Final = 8 * HASH_BYTES


class Span(NamedTuple):
    """The hashes that begin with a prefix of so many bits, within one group."""

    bits: int
    prefix: int

    @classmethod
    def of_group(cls, group: int) -> Span:
        """All fragments of a group."""
        return cls(_NUMBER_BITS, group)

    @classmethod
    def of_body(cls, body_id: bytes) -> Span:
        """All fragments of a body."""
        return cls(8 * BODY_ID_BYTES, int.from_bytes(body_id, "big"))

    @property
    def group(self) -> int:
        """The group that it lies in."""
        return self.prefix >> self.bits - _NUMBER_BITS

    def listing(self) -> ListEntries:
        """The question for its first page."""
        start, end = ((self.prefix + step << _HASH_BITS - self.bits).to_bytes(HASH_BYTES, "big") for step in (0, 1))
        return ListEntries(Space.FRAGMENT, start, end, PAGE)


class Survey(NamedTuple):
    """What the digests of all devices say."""

    answering: frozenset[int]
    syndromes: dict[int, Syndrome]
    """The syndromes of the groups that are out of order."""


class Surveyor:
    """Compares the fragments of one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._in_order: dict[int, tuple[int, dict[int, int]]] = {}
        """By family: the count of ring changes, and each device's digest, when it was last found in order."""

    async def family_digests(self) -> dict[int, list[int]]:
        """Return each answering device's digest of each family."""
        asked = [replica for replica in self._cluster.replicas.values() if stores_fragments(replica)]
        return await _digests(asked, 0, 0, _FAMILY_BITS)

    async def survey(self) -> Survey:
        """Compare all groups. Raises Unavailable if a device stops answering meanwhile."""
        changes, replicas = self._cluster.changes, dict(self._cluster.replicas)
        coarse = await self.family_digests()
        syndromes: dict[int, Syndrome] = {}
        for family in range(len(DEVICE_CLASSES) * WIDTH_MAX):
            digests = {device: families[family] for device, families in coarse.items()}
            if any(digests.values()) and self._in_order.get(family) != (changes, digests):
                found = await self._differing([replicas[device] for device in coarse], _FAMILY_BITS, family, GROUP_BITS)
                syndromes.update(found)
                if not found:
                    self._in_order[family] = changes, digests
        return Survey(frozenset(coarse), syndromes)

    async def narrow(self, replicas: Sequence[Replica], span: Span) -> list[Span]:
        """The parts of a span that are out of order. Raises Unavailable."""
        fan_out_bits = 8 if span.bits == _NUMBER_BITS else 4  # the byte behind the group is K, and seldom varies
        return [Span(span.bits + fan_out_bits, part) for part in await self._differing(replicas, *span, fan_out_bits)]

    async def _differing(
        self, replicas: Sequence[Replica], bits: int, prefix: int, fan_out_bits: int
    ) -> dict[int, Syndrome]:
        answers = await _digests(replicas, bits, prefix, fan_out_bits)
        _check_all_answered(replicas, answers)
        found = {}
        for part, column in enumerate(zip(*answers.values(), strict=True), prefix << fan_out_bits):
            if any(column):
                group = Span(bits + fan_out_bits, part).group
                home = [device.id for device in self._cluster.groups.home(group)]
                if wrong := syndrome(dict(zip(answers, column, strict=True)), home, width_of(group)):
                    found[part] = wrong
            if not part % 64:
                await trio.lowlevel.checkpoint()
        return found


async def list_bodies(replicas: Sequence[Replica], span: Span) -> list[list[Fragment]] | None:
    """The fragments of each body in a span; None if a device has more than a page of them. Raises Unavailable."""
    answers = await ask_each(replicas, span.listing())
    _check_all_answered(replicas, answers)
    bodies: dict[bytes, list[Fragment]] = {}
    for replica in replicas:
        answer = answers[replica.device.id]
        assert isinstance(answer, FoundEntries)
        if answer.truncated:
            return None
        for listed in answer.entries:
            fragment = listed_fragment(replica, listed)
            if fragment is not None:
                bodies.setdefault(fragment.body.id, []).append(fragment)
    return list(bodies.values())


async def _digests(replicas: Sequence[Replica], bits: int, prefix: int, fan_out_bits: int) -> dict[int, list[int]]:
    answers = await ask_each(replicas, GetDigests(Space.FRAGMENT, bits, prefix, fan_out_bits))
    return {
        device: [int.from_bytes(digest, "big") for digest in answer.digests]
        for device, answer in answers.items()
        if isinstance(answer, FoundDigests) and len(answer.digests) == 1 << fan_out_bits
    }


def _check_all_answered(replicas: Sequence[Replica], answers: Mapping[int, object]) -> None:
    if len(answers) < len(replicas):
        raise Unavailable("a device has stopped answering")
