"""Whose lease datagrams a node takes, with real keys and files."""

import hashlib
import hmac
import itertools
import os
import zlib
from pathlib import Path

import pytest

from ringstead.node.lease_signatures import FILE_BYTES_MAX, NodeSigner
from scheduler.libvirt.network.leases.messages import Ask, seal, unseal
from scheduler.libvirt.wire import pack
from tests.support.listed_nodes import ListedNodes

KEY = b"lease key"
ASK = Ask("a", 1, 2, 3, 4, {"router": 5})
HEAD_BYTES = 36


@pytest.fixture
def nodes(tmp_path: Path) -> ListedNodes:
    return ListedNodes(tmp_path)


def with_hmac(body: bytes, key: bytes = KEY) -> bytes:
    return b"RSL1" + hmac.digest(key, b"RSL1" + body, hashlib.sha256) + body


def hears(receiver: NodeSigner | None, sender: NodeSigner | None) -> bool:
    for each in filter(None, (receiver, sender)):
        each.refresh()
    return unseal(seal(ASK, KEY, sender), KEY, receiver) == ASK


def test_without_a_list_datagrams_are_those_of_release_0_4(nodes: ListedNodes) -> None:
    assert seal(ASK, KEY, NodeSigner(nodes.key_file(1))) == with_hmac(zlib.compress(b"A" + pack(ASK), 1))


def test_release_0_4_reads_a_signed_datagram(nodes: ListedNodes) -> None:
    nodes.store(nodes.open)
    datagram = seal(ASK, KEY, NodeSigner(nodes.key_file(1)))
    assert datagram != seal(ASK, KEY)
    assert datagram == with_hmac(datagram[HEAD_BYTES:])
    assert zlib.decompress(datagram[HEAD_BYTES:]) == b"A" + pack(ASK)


def test_all_hear_each_other_while_their_lists_appear_and_close(nodes: ListedNodes) -> None:
    signers = [NodeSigner(nodes.key_file(number)) for number in (1, 2, 3)]
    for state, number in itertools.product((nodes.open, nodes.open.closed()), (1, 2, 3)):
        nodes.store(state, [number])
        assert all(hears(*pair) for pair in itertools.permutations(signers, 2))
    assert not hears(signers[0], None)
    assert hears(None, signers[0])


def test_a_revoked_node_is_heard_again_only_with_its_next_key(nodes: ListedNodes) -> None:
    nodes.store(nodes.open.closed())
    one, two, three = (NodeSigner(nodes.key_file(number)) for number in (1, 2, 3))
    assert hears(one, three)
    revoked = nodes.open.closed().without(3)
    nodes.store(revoked, [1, 2])
    assert (hears(one, two), hears(one, three)) == (True, False)

    earlier = seal(ASK, KEY, three)
    nodes.store(revoked.with_certificate(3, nodes.renew_key(3)))
    assert hears(one, three)
    assert unseal(earlier, KEY, one) is None


def test_the_key_of_the_hmac_does_not_let_anybody_change_a_datagram(nodes: ListedNodes) -> None:
    """Nor can it move a listed node's message to the leases with another key."""
    nodes.store(nodes.open.closed())
    signer = NodeSigner(nodes.key_file(1))
    body = seal(ASK, KEY, signer)[HEAD_BYTES:]
    assert unseal(with_hmac(body), KEY, signer) == ASK
    for index in range(len(body)):
        changed = body[:index] + bytes([body[index] ^ 1]) + body[index + 1 :]
        for each in (changed, body[:index], body[index + 1 :]):
            assert unseal(with_hmac(each), KEY, signer) is None
    assert unseal(with_hmac(body, b"other"), b"other", signer) is None


@pytest.mark.parametrize("name", ["node_list", "identity"])
@pytest.mark.parametrize("fault", ["link", "pipe", "folder", "huge", "nested", "empty", "missing entries"])
def test_a_bad_file_is_reported_and_never_opens_the_list(nodes: ListedNodes, name: str, fault: str) -> None:
    """A running signer keeps what it has. A new one takes no part until the file is good."""
    nodes.store(nodes.open.closed())
    running, other = NodeSigner(nodes.key_file(1)), NodeSigner(nodes.key_file(2))
    path = getattr(nodes.files(1), name)
    good = path.rename(path.with_name("good"))
    {
        "link": lambda: path.symlink_to(good),
        "pipe": lambda: os.mkfifo(path),
        "folder": path.mkdir,
        "huge": lambda: path.write_bytes(good.read_bytes().ljust(FILE_BYTES_MAX + 1)),
        "nested": lambda: path.write_bytes(b"[" * 1_000_000),
        "empty": path.touch,
        "missing entries": lambda: path.write_text('{"version": 1, "is_closed": false}'),
    }[fault]()
    assert (hears(running, other), hears(other, running), hears(running, None)) == (True, True, False)

    started = NodeSigner(nodes.key_file(1))
    assert started.problem.startswith(str(path))
    assert (hears(other, started), hears(started, None)) == (False, False)
    (path.rmdir if fault == "folder" else path.unlink)()
    good.rename(path)
    assert (hears(started, other), hears(other, started), started.problem) == (True, True, "")


def test_a_list_stays_in_force_when_its_file_is_deleted(nodes: ListedNodes) -> None:
    nodes.store(nodes.open.closed())
    signer = NodeSigner(nodes.key_file(1))
    nodes.files(1).node_list.unlink()
    assert not hears(signer, None)


def test_an_entry_that_is_no_certificate_stops_no_other_node(nodes: ListedNodes) -> None:
    nonsense = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    nodes.store(nodes.open.closed().with_certificate(3, nonsense))
    one, two, three = (NodeSigner(nodes.key_file(number)) for number in (1, 2, 3))
    assert (hears(one, two), hears(one, three)) == (True, False)


@pytest.mark.parametrize(
    "name", ["/", "\0", "\ud800/key", "x" * 5000 + "/key"], ids=["root", "null", "surrogate", "long"]
)
def test_a_path_that_cannot_exist_has_no_list(name: str) -> None:
    assert NodeSigner(Path(name)).sign(b"data") == b""
