"""TLS between nodes follows their list: who connects, and whose open connections end."""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trio
import trio.testing

from ringstead.errors import ConfigError
from ringstead.node.certificates import issue_all
from ringstead.node.keys.files import KeyFiles
from ringstead.node.record import Member, Place
from ringstead.settings import connection_watch
from ringstead.settings.cluster_key import write_private
from ringstead.settings.connection_watch import HURRIED_TURN_S, TURN_S, ConnectionWatch, peer_certificate, turn_s
from ringstead.settings.node_list import Entry, NodeList
from ringstead.settings.wire_tls import NodeContexts, client_context, server_context


@pytest.fixture
def new_node(tmp_path: Path) -> Callable[[int], KeyFiles]:
    """Makes the files of a node that has no list. All share one cluster key."""

    def make(number: int) -> KeyFiles:
        key_file = tmp_path / f"n{number}" / "cluster.key"
        key_file.parent.mkdir()
        write_private(key_file, "ab" * 32)
        files = KeyFiles(key_file, Member(number, number, Place(f"192.0.2.{number}", 6200, 1, number)))
        files.ensure_identity()
        issue_all(files.tls, files.member.place.address, (), datetime.now(UTC))
        return files

    return make


def close_list(*nodes: KeyFiles) -> None:
    entries = {node.member.number: Entry(1, node.tls.own_certificate()) for node in nodes}
    for node in nodes:
        write_private(node.tls.node_list, NodeList(entries, is_closed=True).text())


def shut_out(node: KeyFiles, number: int, *, is_revoked: bool = True) -> None:
    node.change(lambda known: known.with_nodes(known.nodes.without(number, is_revoked=is_revoked)))


def shake(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> tuple[ssl.SSLObject, ssl.SSLObject]:
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(back, there, server_hostname=name), server.wrap_bio(there, back, server_side=True)
    for end in ends * 3:
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return ends


def connects(caller: KeyFiles, callee: KeyFiles) -> bool:
    try:
        client, server = shake(
            client_context(caller.key_file), server_context(callee.key_file), callee.member.place.address
        )
        client.write(b"x")
        return server.read(1) == b"x"
    except ssl.SSLError:
        return False


def watched(node: KeyFiles, *, is_server: bool) -> tuple[ssl.SSLContext, ConnectionWatch]:
    """A context whose watch the test drives by hand."""
    contexts = NodeContexts(node.tls, is_server=is_server)
    watch = ConnectionWatch(contexts.trust)
    watch.attach(contexts.present())
    return contexts.present(), watch


@pytest.fixture(autouse=True)
def no_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection_watch.ConnectionWatch, "_run", lambda self: None)


def test_each_step_to_a_closed_list_keeps_members_connected(new_node) -> None:
    one, two = new_node(1), new_node(2)
    for step in (lambda: None, one.begin_list, two.begin_list):
        step()
        assert connects(one, two)
        assert connects(two, one)
    still_open = two.tls.node_list.read_text()
    close_list(one, two)
    write_private(two.tls.node_list, still_open)
    assert connects(one, two)
    assert connects(two, one)


@pytest.mark.parametrize("has_list", [False, True])
def test_the_cluster_key_admits_nobody_to_a_closed_list(new_node, has_list: bool) -> None:
    one, two, thief = new_node(1), new_node(2), new_node(3)
    close_list(one, two)
    if has_list:
        thief.begin_list()
    assert connects(two, one)
    assert not connects(thief, one)
    assert not connects(one, thief)


def test_a_context_follows_the_list_and_never_goes_back_to_none(new_node) -> None:
    one, two = new_node(1), new_node(2)
    server = server_context(one.key_file)
    close_list(one, two)
    assert peer_certificate(shake(client_context(two.key_file), server, "x")[1]) == two.tls.own_certificate()
    shut_out(one, 2)
    for spoil in (lambda: None, lambda: one.tls.node_list.write_text("{"), one.tls.node_list.unlink):
        spoil()
        with pytest.raises(ssl.SSLError):
            shake(client_context(two.key_file), server, "x")


def test_a_damaged_list_is_an_error_at_the_start(new_node) -> None:
    one = new_node(1)
    one.tls.node_list.write_text('{"version": 1}')
    with pytest.raises(ConfigError, match=r"nodes\.json can't be read.*copy it from another node"):
        server_context(one.key_file)


def test_a_restored_node_demands_a_certificate_but_takes_any_of_the_ca(new_node) -> None:
    one, two, without_list = new_node(1), new_node(2), new_node(3)
    close_list(one, two)
    for node in (one, two):
        node.tls.identity.unlink()
        node.ensure_identity()
    assert one.read().nodes.entries[1].serial == 2
    assert connects(one, two)
    assert not connects(without_list, one)


async def test_a_waiting_read_gets_nothing_after_its_peer_is_shut_out(new_node) -> None:
    one, two = new_node(1), new_node(2)
    close_list(one, two)
    context, watch = watched(one, is_server=True)
    near, far = trio.testing.memory_stream_pair()
    server = trio.SSLStream(near, context, server_side=True)
    client = trio.SSLStream(far, client_context(two.key_file), server_hostname="x")

    async def read() -> None:
        assert await server.receive_some() == b"before"
        with pytest.raises(trio.BrokenResourceError):
            await server.receive_some()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(read)
        await client.do_handshake()
        await trio.testing.wait_all_tasks_blocked()
        watch.look(0.0)
        await client.send_all(b"before")
        await trio.testing.wait_all_tasks_blocked()
        shut_out(one, 2)
        watch.look(1.0)
        await client.send_all(b"after")


def test_a_blocking_socket_is_shut_down(new_node) -> None:
    one, two = new_node(1), new_node(2)
    close_list(one, two)
    context, watch = watched(one, is_server=False)
    near, far = socket.socketpair()
    with ThreadPoolExecutor(1) as pool:
        accepted = pool.submit(server_context(two.key_file).wrap_socket, far, server_side=True)
        with context.wrap_socket(near, server_hostname="x") as client, accepted.result():
            shut_out(one, 2)
            watch.look(0.0)
            with pytest.raises((BrokenPipeError, ssl.SSLEOFError)):
                client.send(b"x")


@pytest.mark.parametrize(("is_revoked", "due_s"), [(False, 2 * TURN_S), (True, HURRIED_TURN_S)])
def test_connections_from_before_the_list_end_at_the_nodes_turn(new_node, is_revoked: bool, due_s: float) -> None:
    one, two, three = new_node(1), new_node(2), new_node(3)
    context, watch = watched(two, is_server=True)
    client, server = shake(client_context(one.key_file), context, "192.0.2.2")
    close_list(one, two, three)
    watch.look(100.0)
    if is_revoked:
        shut_out(two, 3)
        watch.look(100.0)
    watch.look(100.0 + due_s - 1)
    client.write(b"xy")
    assert server.read(1) == b"x"
    watch.look(100.0 + due_s)
    with pytest.raises(ssl.SSLError, match="not in the list"):
        server.read(1)


def test_all_turns_are_over_within_a_minute_of_a_revocation() -> None:
    nodes = NodeList({number: Entry(1, f"certificate {number}") for number in range(1, 112)}, is_closed=True)
    turns_s = {
        turn_s(nodes, own, is_client=is_client, is_hurried=True)
        for own in nodes.certificates.values()
        for is_client in (False, True)
    }
    assert max(turns_s) + 2 * connection_watch.LOOK_S < 60
