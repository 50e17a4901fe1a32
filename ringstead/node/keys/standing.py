"""A node that the others refuse: how it finds out, and what it tells its operator."""

from __future__ import annotations

from pathlib import Path

from ringstead.node.certificates import fingerprint
from ringstead.node.keys.exchange import ANSWER_S_MAX, Exchange, Standing, for_each
from ringstead.node.keys.files import KeyFiles
from ringstead.node.keys.knowledge import Knowledge
from ringstead.settings.cluster_key import write_private
from ringstead.settings.node_list import Entry


def unlisted_file(key_file: Path) -> Path:
    """Return the file that is there while the other nodes refuse this one."""
    return key_file.with_name("node.unlisted")


def left_file(key_file: Path) -> Path:
    """Return the file that is there once the node was taken out of its cluster."""
    return key_file.with_name("node.left")


def note_left(key_file: Path) -> None:
    """Note that this node was taken out of its cluster. Its supervisor then stops it."""
    write_private(left_file(key_file), "This node was taken out of its cluster.\n")


def admit_command(key_file: Path) -> str:
    """Return the command that admits this node, to be run on another. Raises RingsteadError."""
    files = KeyFiles(key_file)
    return f"ringstead node admit {files.member.name} {fingerprint(files.tls.own_certificate())}"


async def meet(exchange: Exchange, numbers: list[int], within_s: float = ANSWER_S_MAX) -> tuple[set[int], bool]:
    """Exchange with these nodes, and ask those that refuse why. Returns who was met, and whether one has refused.

    Only a listed node is believed that this one was shut out or has left.
    """
    met = await exchange.with_all(numbers, within_s)
    refusals: list[bool] = []

    async def ask_why(number: int) -> None:
        known = exchange.files.read()
        address = known.nodes.addresses.get(number)
        answered = address and await exchange.ask_standing(address, known.number, within_s)
        if not answered:
            return
        peer, standing = answered
        refusals.append(_refuses(standing, known))
        if known.nodes.lists(peer):
            exchange.files.change(lambda known: _believing(known, standing))
            if standing.has_left:
                note_left(exchange.files.key_file)

    await for_each(ask_why, [number for number in numbers if number not in met])
    return set(met), any(refusals)


def note_standing(key_file: Path, *, has_met: bool, is_refused: bool) -> None:
    """Keep `unlisted_file` up to date. One node that refuses may only be behind, so any node that accepts outweighs it."""
    marker = unlisted_file(key_file)
    if has_met:
        marker.unlink(missing_ok=True)
    elif is_refused and not marker.exists():
        write_private(marker, "The other nodes do not accept this one; `ringstead status` says what to do.\n")


def _refuses(standing: Standing, known: Knowledge) -> bool:
    is_listed = not standing.is_shut_out and standing.fingerprint == fingerprint(known.certificate)
    return standing.is_closed and not is_listed


def _believing(known: Knowledge, standing: Standing) -> Knowledge:
    """Return the state after a listed node's answer: the cluster lives, and may have shut out this node's key."""
    if not _refuses(standing, known):
        return known
    nodes = known.nodes
    is_own_key = standing.fingerprint == fingerprint(known.certificate)
    if nodes.is_reopened or is_own_key:
        nodes = nodes.closed()
    if is_own_key:
        nodes = nodes.with_entry(known.number, Entry(standing.serial, known.certificate, is_shut_out=True))
    return known.with_nodes(nodes)
