"""What one node knows of the cluster's keys, what it tells another node, and what it believes. Pure.

Problem: keys must reach every rightful node in any order of events, and never a node that was shut out.

Idea: keys travel with the list of nodes, and only to a certificate in that list. A new generation notes who its maker had
shut out. Whoever takes it shuts those out too.

Invariants:
- A node that has a generation lists no key that the generation excludes.
- A closed list learns nothing from a caller that it does not list.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from ringstead.errors import RingsteadError
from ringstead.node.record import Record
from ringstead.settings.key_generations import Generation, Generations
from ringstead.settings.node_list import NodeList


class NotListed(RingsteadError):
    """The other end's certificate is not in this node's list."""

    def __init__(self) -> None:
        super().__init__("the other node is not in the list of nodes")


@dataclass(frozen=True)
class Offer:
    """What one node tells another."""

    nodes: NodeList
    generations: Generations | None = None
    """None if the other node may not have them yet."""

    @property
    def digest(self) -> bytes:
        """Two nodes with the same digest have nothing to tell each other."""
        return hashlib.sha256(json.dumps(self.as_plain()).encode()).digest()

    def as_plain(self) -> dict[str, Any]:
        """Return it as it is sent."""
        keys = None if self.generations is None else self.generations.as_plain()
        return {"nodes": self.nodes.shared(), "keys": keys}

    @classmethod
    def of(cls, plain: Mapping[str, Any]) -> Offer:
        """The reverse of `as_plain`. Raises KeyError, TypeError, ValueError."""
        keys = plain["keys"]
        return cls(NodeList.of(plain["nodes"]), None if keys is None else Generations.of(keys))


@dataclass(frozen=True)
class Knowledge:
    """The state of a node that has a list."""

    number: int
    certificate: str
    """The node's own, in PEM."""
    nodes: NodeList
    generations: Generations

    @property
    def others(self) -> list[int]:
        """The numbers of the other members that are not shut out."""
        return [number for number in self.nodes.expected if number != self.number]

    @property
    def is_listed(self) -> bool:
        """Whether its own list has this node's key."""
        return self.nodes.lists(self.certificate)

    @property
    def needs_new_identity(self) -> bool:
        """Whether this node's key was shut out. A stranger may have it, so the node returns only with another."""
        entry = self.nodes.entries.get(self.number)
        if entry is None or not self.nodes.is_closed:
            return False
        return entry.is_shut_out and entry.certificate == self.certificate

    def offer(self, peer: str) -> Offer:
        """Return what the holder of this certificate may be told. Raises NotListed."""
        if self.nodes.is_closed and not self.nodes.lists(peer):
            raise NotListed
        return Offer(self.nodes, self.generations if _shares_keys(self.nodes, peer) else None)

    def taking(self, offer: Offer, peer: str) -> Knowledge:
        """Return this state with what the holder of that certificate has told. Raises NotListed, ValueError."""
        if self.nodes.is_closed and not self.nodes.lists(peer):
            raise NotListed
        nodes = self.nodes.merged(offer.nodes)
        generations = self.generations
        if offer.generations is not None and _shares_keys(nodes, peer):
            generations = generations.merged(offer.generations)
        return replace(self, nodes=nodes, generations=generations).settled()

    def settled(self) -> Knowledge:
        """Return this state with the invariants restored. A node with an open list also enters itself."""
        nodes = self.nodes
        for generation in self.generations.all:
            nodes = nodes.without_serials(generation.excluded)
        if self.certificate and not nodes.is_closed and self._may_enter(nodes):
            nodes = nodes.with_certificate(self.number, self.certificate)
        return replace(self, nodes=nodes)

    def _may_enter(self, nodes: NodeList) -> bool:
        """Return whether this node enters itself in an open list. Only a restore undoes its removal, with a new key."""
        if not nodes.has_shut_out(self.number):
            return True
        return nodes.is_reopened and nodes.entries[self.number].certificate != self.certificate

    def with_nodes(self, nodes: NodeList) -> Knowledge:
        return replace(self, nodes=nodes)

    def with_generation(self, generation: Generation) -> Knowledge:
        """Return this state with a new generation, or with the progress of one."""
        return replace(self, generations=self.generations.with_generation(generation))

    def following(self, record: Record) -> Knowledge:
        """Return this state with the members' addresses. A stale record does not make it forget a newer member."""
        kept = {number: at for number, at in self.nodes.addresses.items() if number >= record.next_number}
        members = {member.number: (member.place.address, member.place.port) for member in record.members}
        return self.with_nodes(replace(self.nodes, addresses=kept | members))

    def removed_by(self, record: Record) -> list[int]:
        """Return the numbers of the nodes that the record has removed, and that are not shut out yet."""
        members = {member.number for member in record.members}
        removed = (number for number in range(1, record.next_number) if number not in members)
        return [number for number in removed if not self.nodes.has_shut_out(number)]

    def without(self, numbers: Iterable[int]) -> Knowledge:
        """Return this state with these nodes shut out."""
        nodes = self.nodes
        for number in numbers:
            nodes = nodes.without(number)
        return self.with_nodes(nodes)

    def who_knows(self, generations: Iterable[Generation], *, only_revoked: bool = False) -> list[int]:
        """Return the numbers of the nodes of which a machine that is shut out may have one of these keys."""
        found = set()
        for generation in generations:
            for number, entry in self.nodes.entries.items():
                serial = entry.revoked_serial if only_revoked else entry.ended_serial
                if serial > generation.excluded.get(number, 0):
                    found.add(number)
        return sorted(found)

    def who_knows_present(self, *, only_revoked: bool = False) -> list[int]:
        """Return `who_knows` for the present key and those that are staged after it."""
        present = self.generations.present
        later = [each for each in self.generations.all if each.order >= present.order]
        return self.who_knows(later, only_revoked=only_revoked)


def _shares_keys(nodes: NodeList, peer: str) -> bool:
    return nodes.is_closed and nodes.lists(peer)
