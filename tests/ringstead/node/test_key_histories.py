"""Orders of events that the simulator has shown to matter for the list of nodes. The nodes call each other directly."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from ringstead.errors import ClusterDown
from ringstead.node.keys.exchange import STANDING, Exchange, Request
from ringstead.node.keys.files import KeyFiles
from ringstead.node.keys.keeper import KeyKeeper
from ringstead.node.keys.removal import OldKey, admit, shut_out
from ringstead.node.record import Place, Record
from ringstead.settings.cluster_key import write_private
from ringstead.settings.node_list import Address


class Nodes:
    """Members with open lists, of which each has only itself."""

    def __init__(self, folder: Path, count: int) -> None:
        self.record = Record(3)
        self.exchanges: dict[int, Exchange] = {}
        for _ in range(count):
            self.add_to_record()
        for member in self.record.members:
            files = KeyFiles(folder / member.name / "cluster.key", member)
            files.key_file.parent.mkdir()
            write_private(files.key_file, bytes(32).hex())
            files.begin_list()
            files.change(lambda known: known.following(self.record))
            self.exchanges[member.number] = Exchange(files, DirectCaller(self, files))

    def add_to_record(self) -> None:
        self.record = self.record.with_node(Place(*address_of(self.record.next_number), 1, 1), ())

    def keeper(self, number: int) -> KeyKeeper:
        async def read_confirmed() -> Record:
            return self.record

        return KeyKeeper(self.exchanges[number], read_confirmed, lambda: None)


class DirectCaller:
    """A `Caller` without TLS. The exchange itself still refuses whom a closed list lacks."""

    def __init__(self, nodes: Nodes, files: KeyFiles) -> None:
        self._nodes = nodes
        self._files = files

    async def ask(self, address: Address, build: Callable[[str], Request], *, as_member: bool) -> tuple[str, Request]:
        called = self._nodes.exchanges.get(int(address[0].rpartition(".")[2]))
        if called is None:
            raise ClusterDown("nobody listens there")
        shown = called.files.tls.own_certificate()
        request = build(shown)
        if request["do"] == STANDING:
            return shown, called.answer_standing(request, None)
        return shown, called.answer(request, self._files.tls.own_certificate() if as_member else "")


def address_of(number: int) -> Address:
    return f"192.0.2.{number}", 6200


async def test_a_revoked_key_is_not_admitted_after_the_node_has_had_another(tmp_path: Path) -> None:
    """A folder that is put back has that key again, and so has the thief."""
    nodes = Nodes(tmp_path, 3)
    first, third = nodes.exchanges[1], nodes.exchanges[3].files
    await nodes.keeper(1).keep_level()
    stolen = third.tls.own_certificate()
    await shut_out(first, 3, is_revoked=True)
    await nodes.keeper(3).keep_level()
    await admit(first, 3, address_of(3), third.tls.own_certificate())

    with pytest.raises(OldKey, match=r"key that was shut out"):
        await admit(nodes.exchanges[2], 3, address_of(3), stolen)
    assert not any(exchange.files.read().nodes.lists(stolen) for exchange in nodes.exchanges.values())


async def test_an_agent_with_a_stale_record_leaves_the_list_open_for_a_new_member(tmp_path: Path) -> None:
    """That one has joined just before the lists began, so no list has it yet."""
    nodes = Nodes(tmp_path, 3)
    nodes.add_to_record()
    await nodes.keeper(1).keep_level()
    known = nodes.exchanges[1].files.read()
    assert not known.nodes.is_closed
    assert known.others == [2, 3, 4]


async def test_a_node_that_was_revoked_before_it_was_listed_needs_a_new_key(tmp_path: Path) -> None:
    """No list says which key it had, so the first one that it shows counts as stolen."""
    nodes = Nodes(tmp_path, 3)
    first, away = nodes.exchanges[1], nodes.exchanges.pop(3)
    await shut_out(first, 3, is_revoked=True)
    nodes.exchanges[3] = away
    stolen = away.files.tls.own_certificate()
    with pytest.raises(OldKey):
        await admit(first, 3, address_of(3), stolen)

    away.files.tls.identity.unlink()
    away.files.ensure_identity()
    spread = await admit(first, 3, address_of(3), away.files.tls.own_certificate())
    assert spread.reached == [2, 3]
    assert nodes.exchanges[2].files.read().nodes.entries[3].has_ended(stolen)


def test_a_node_without_its_key_leaves_an_open_list_readable(tmp_path: Path) -> None:
    """An entry without a certificate would keep the node from starting again."""
    files = Nodes(tmp_path, 3).exchanges[1].files
    before = files.read().nodes
    files.tls.identity.unlink()
    files.change(lambda known: known)
    assert files.read().nodes == before
