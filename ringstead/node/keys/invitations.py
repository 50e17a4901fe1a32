"""Join tokens and keys: what a token pins, who may make one, and what a joining node gets."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from ringstead.errors import RingsteadError
from ringstead.node.certificates import Authority, fingerprint
from ringstead.node.keys.exchange import Exchange
from ringstead.node.keys.files import KeyFiles
from ringstead.node.record import Member, Record
from ringstead.settings.cluster_key import key_file_text, load_key_generations
from ringstead.settings.node_list import load_node_list

_JOIN_S_MAX = 2.0
"""How long a join waits for each other node to learn of it. One that is slower learns it later."""


def pin_for(key_file: Path, member: Member) -> bytes:
    """Return the hash of the public key that this member's agent shows to a joining machine. Raises ConfigError."""
    nodes = load_node_list(key_file)
    if nodes is not None and member.number in nodes.certificates:
        return bytes.fromhex(fingerprint(nodes.certificates[member.number]))
    return Authority(load_key_generations(key_file).key_set().issuer).pin(member.place.address)


def check_may_invite(key_file: Path) -> None:
    """Raise RingsteadError if a token must not be made for somebody who has only logged in.

    Whoever has a key that still counts can forge a login, and a token would get that stranger the new keys.
    """
    known = KeyFiles(key_file).find()
    if known is None:
        return
    accepted = known.generations.accepted
    if numbers := known.who_knows(accepted, only_revoked=len(accepted) == 1):
        remedy = (
            "`ringstead key cluster rotate --now`" if known.who_knows_present() else "`ringstead key cluster finish`"
        )
        raise RingsteadError(
            f"a removed machine of n{numbers[0]} could still forge a login; until {remedy}, only "
            "`ringstead node token` and `ringstead node replace` on a node invite machines"
        )


async def enrol(exchange: Exchange, record: Record, member: Member, public_key: bytes) -> dict[str, Any]:
    """List the key of a node that has used its token, tell the others, and return what the node must store.

    Raises RingsteadError, OSError, ValueError.
    """
    files = exchange.files
    certificate = Authority(files.read().generations.present.key).for_member(public_key, [member.place.address])
    for _ in range(2):  # a closed list may replace this one, if it is still open
        known = files.change(
            lambda known: known.with_nodes(known.following(record).nodes.with_certificate(member.number, certificate))
        )
        await exchange.with_all([number for number in known.others if number != member.number], _JOIN_S_MAX)
        known = files.read()
        if known.nodes.lists(certificate):
            return {"certificate": certificate, "nodes": known.nodes.text(), "keys": key_file_text(known.generations)}
    raise RingsteadError(
        f"{member} was shut out while it joined; use the token of `ringstead node replace {member.name}`"
    )
