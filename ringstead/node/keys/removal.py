"""What commands do to the list: close it now, shut a node out, and admit one again.

Each step first takes what the other nodes know, so that it acts on the node's latest key, and afterwards checks who has the
result. All raise RingsteadError and OSError.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node.certificates import Authority, fingerprint
from ringstead.node.keys.calls import exchange_of
from ringstead.node.keys.exchange import Exchange
from ringstead.node.keys.knowledge import Knowledge, Offer
from ringstead.node.record import Member
from ringstead.settings.node_list import Address


class OldKey(RingsteadError):
    """A stranger may have the key that a node shows. A node whose folder was put back may not find that out."""


@dataclass(frozen=True)
class Spread:
    """How far a change has come, by the numbers of the other members."""

    reached: list[int]
    behind: list[int]
    """They learn it when they reach any other node."""
    unlisted: list[int]
    """They were away when the list was closed, and need `node admit`."""

    @classmethod
    def of(cls, known: Knowledge, reached: Mapping[int, object]) -> Spread:
        """Sort the members that are not shut out by whether they are among those `reached`."""
        rest = [number for number in known.others if number not in reached]
        return cls(
            [number for number in known.others if number in reached],
            [number for number in rest if number in known.nodes.certificates],
            [number for number in rest if number not in known.nodes.certificates],
        )


def has_majority(known: Knowledge, others: Mapping[int, object]) -> bool:
    """Return whether this node and these others are most of the members that are not shut out."""
    count = 1 + sum(number in others for number in known.others)
    return 2 * count > 1 + len(known.others)


def closed_now(known: Knowledge, met: Mapping[int, Offer]) -> Knowledge:
    """Return the state with a closed list, although some members were not met. It keeps only members' certificates."""
    if known.nodes.is_closed:
        return known
    if not has_majority(known, met):
        absent = ", ".join(f"n{number}" for number in known.others if number not in met)
        raise ClusterDown(f"the nodes don't have each other's keys yet, and too few answer; start {absent}")
    strangers = [number for number in known.nodes.certificates if number not in known.nodes.addresses]
    return known.with_nodes(known.without(strangers).nodes.closed())


def only_met(known: Knowledge, met: Mapping[int, Offer]) -> Knowledge:
    """Return the state with a closed list that has only this node and those that were met at the members' addresses.

    A restored site needs it before it takes later keys: whoever has the backup's key could have entered its open list.
    """
    others = [number for number in known.nodes.certificates if number != known.number and number not in met]
    return known.with_nodes(known.without(others).nodes.closed())


async def shut_out(exchange: Exchange, number: int, *, is_revoked: bool) -> Spread:
    """Shut a node out here, and on all nodes that answer. `is_revoked` says that a stranger may have the machine."""
    files = exchange.files

    def without(known: Knowledge) -> Knowledge:
        return known.with_nodes(known.nodes.without(number, is_revoked=is_revoked))

    for _ in range(3):  # another node may know a later key of it
        files.change(without)
        met = await exchange.until_level()
        if not files.read().nodes.is_closed:
            files.change(lambda known: closed_now(without(known), met))  # noqa: B023
            met = await exchange.until_level()
        known = files.read()
        if without(known) == known:
            reached = {other: offer for other, offer in met.items() if offer.nodes.has_shut_out(number)}
            return Spread.of(known, reached)
    raise RingsteadError(f"n{number} is admitted again on another node at the same time; try again")


async def shut_out_replaced(key_file: Path, member: Member) -> Spread | None:
    """Shut out the machine of a node that is replaced or removed as dead. None if nodes have no keys of their own yet."""
    exchange = exchange_of(key_file)
    if exchange.files.find() is None:
        return None
    return await shut_out(exchange, member.number, is_revoked=False)


async def fetch_certificate(exchange: Exchange, number: int, address: Address) -> str:
    """Return the own certificate of whichever node answers at this address. Nothing vouches for it."""
    answered = await exchange.ask_standing(address, number)
    if answered is None or not answered[1].certificate:
        raise ClusterDown(f"n{number} does not answer at {address[0]} port {address[1]}; start it, or upgrade it")
    certificate = answered[1].certificate
    try:
        fingerprint(certificate)
    except (ValueError, TypeError, AttributeError) as error:
        raise RingsteadError(f"what answers at {address[0]} port {address[1]} is no node") from error
    return certificate


async def _end_unknown_key(exchange: Exchange, number: int, certificate: str) -> None:
    """Shut out the first key that a node shows after it was revoked without a listed one. Raises OldKey then."""
    entry = exchange.files.read().nodes.entries.get(number)
    if entry is not None and not entry.certificate and entry.revoked_serial == entry.serial:
        ended = replace(entry, certificate=certificate)
        exchange.files.change(lambda known: known.with_nodes(known.nodes.with_entry(number, ended)))
        await exchange.with_all()
        raise OldKey(f"n{number} may still have the key that was revoked; delete its identity.pem, and restart it")


async def admit(exchange: Exchange, number: int, address: Address, certificate: str) -> Spread:
    """List a node's certificate, here and on all nodes that answer, and bring that node level.

    It is not among the `reached` if it does not accept this node in turn.
    """
    files = exchange.files
    await exchange.until_level()
    await _end_unknown_key(exchange, number, certificate)

    def with_node(known: Knowledge) -> Knowledge:
        entry = known.nodes.entries.get(number)
        if entry is not None and entry.has_ended(certificate):
            raise OldKey(
                f"n{number} still has the key that was shut out; it makes a new one within a minute, or when you delete its "
                "identity.pem and restart it"
            )
        nodes = replace(known.nodes, addresses={**known.nodes.addresses, number: address})
        return known.with_nodes(nodes.with_certificate(number, certificate))

    known = files.change(with_node)
    if number not in await exchange.with_all([number]):
        derived = Authority(known.generations.first.key).pin(address[0]).hex()
        with suppress(RingsteadError):  # it can't answer a stranger once it has taken a closed list
            await exchange.introduce(number, lambda peer: peer == certificate or fingerprint(peer) == derived)
    met = await exchange.until_level()
    known = files.read()
    if not known.nodes.lists(certificate):
        raise RingsteadError(f"another node has a later entry for n{number}; try again")
    return Spread.of(known, met)
