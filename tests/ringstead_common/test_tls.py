"""Whom each kind of TLS context trusts. Private authorities work on every Python, and are still checked."""

import socket
import ssl
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime

import pytest
import trio
import trio.testing
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ringstead_common import tls
from ringstead_common.tls import client_context


def plain_authority() -> trustme.CA:
    """It has no key usage, as `openssl req -x509` makes it."""
    key, name = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string("CN=plain")
    begin, end = datetime(2000, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, begin, end)
    builder = builder.add_extension(x509.BasicConstraints(True, None), critical=True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return trustme.CA.from_pem(builder.sign(key, hashes.SHA256()).public_bytes(pem), private)


@pytest.mark.parametrize("fault", ["", "name", "authority"])
async def test_a_plain_authority_is_enough(fault):
    authority, served = plain_authority(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    issuer = trustme.CA() if fault == "authority" else authority
    issuer.issue_cert("other" if fault == "name" else "bmc").configure_cert(served)
    near, far = trio.testing.memory_stream_pair()
    client = trio.SSLStream(near, client_context(ca_pem=authority.cert_pem.bytes().decode()), server_hostname="bmc")

    async def serve():
        with suppress(trio.BrokenResourceError):
            await trio.SSLStream(far, served, server_side=True).do_handshake()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        with pytest.raises(trio.BrokenResourceError) if fault else nullcontext():
            await client.do_handshake()
            assert client.getpeercert()["subjectAltName"] == (("DNS", "bmc"),)
        nursery.cancel_scope.cancel()


def handshake(client: ssl.SSLContext, server: ssl.SSLContext, name: str) -> ssl.SSLObject:
    """Shake hands in memory, and return the client's end. Raises SSLError."""
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    near = client.wrap_bio(to_client, to_server, server_hostname=name)
    far = server.wrap_bio(to_server, to_client, server_side=True)
    for end in (near, far, near, far):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    near.do_handshake()
    return near


class Node:
    """A certificate for the name `node`, and its authority, in files."""

    def __init__(self, folder):
        folder.mkdir(exist_ok=True)
        authority = trustme.CA()
        issued = authority.issue_cert("node")
        self.ca_file = folder / "ca.pem"
        self.file = folder / "node.pem"
        self.pem = issued.cert_chain_pems[0].bytes().decode()
        authority.cert_pem.write_to_path(self.ca_file)
        issued.private_key_and_cert_chain_pem.write_to_path(self.file)


def test_nodes_trust_only_their_authority_and_the_right_name(tmp_path):
    node, stranger = Node(tmp_path), Node(tmp_path / "stranger")
    client = tls.node_client_context(node.ca_file)
    assert handshake(client, tls.node_server_context(node.file), "node").version() == "TLSv1.3"
    for file, name in ((node.file, "other"), (stranger.file, "node")):
        with pytest.raises(ssl.SSLCertVerificationError):
            handshake(client, tls.node_server_context(file), name)


def test_nodes_refuse_tls_1_2_unless_told_otherwise(tmp_path):
    node = Node(tmp_path)
    old_client, old_server = tls.unchecked_context(), tls.server_context(node.file)
    old_client.maximum_version = old_server.maximum_version = ssl.TLSVersion.TLSv1_2
    for client, server in (
        (old_client, tls.node_server_context(node.file)),
        (tls.node_client_context(node.ca_file), old_server),
        (tls.unchecked_context(minimum_version=ssl.TLSVersion.TLSv1_3), old_server),
    ):
        with pytest.raises(ssl.SSLError, match="PROTOCOL"):
            handshake(client, server, "node")
    lenient = tls.node_server_context(node.file, minimum_version=ssl.TLSVersion.TLSv1_2)
    assert handshake(old_client, lenient, "node").version() == "TLSv1.2"


def test_a_pinned_certificate_is_trusted_under_any_name_and_no_other_is(tmp_path):
    node, stranger = Node(tmp_path), Node(tmp_path / "stranger")
    handshake(tls.pinned_context(node.pem), tls.server_context(node.file), "other")
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(tls.pinned_context(node.pem), tls.server_context(stranger.file), "node")


def test_https_offers_http_1_1_and_no_renegotiation(tmp_path):
    client, server = tls.unchecked_context(), tls.https_server_context(Node(tmp_path).file)
    client.set_alpn_protocols(["h2", "http/1.1"])
    assert handshake(client, server, "any").selected_alpn_protocol() == "http/1.1"
    assert server.options & ssl.OP_NO_RENEGOTIATION


def test_a_text_has_a_certificate_only_if_openssl_reads_one(tmp_path):
    assert tls.has_certificate(Node(tmp_path).pem)
    assert not tls.has_certificate("")
    assert not tls.has_certificate("-----BEGIN CERTIFICATE-----")


@contextmanager
def connected_sockets(node: Node):
    """Yield the client's and the server's end of a TLS connection. Neither blocks."""
    near, far = socket.socketpair()
    near.setblocking(False)
    far.setblocking(False)
    client = ssl.create_default_context(cafile=node.ca_file)  # as a library makes it
    server = tls.node_server_context(node.file)
    with (
        client.wrap_socket(near, server_hostname="node", do_handshake_on_connect=False) as near,
        server.wrap_socket(far, server_side=True, do_handshake_on_connect=False) as far,
    ):
        yield near, far


def shake_hands(near: ssl.SSLSocket, far: ssl.SSLSocket) -> None:
    for end in (near, far, near, far):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()


SENDING_CALLS = {
    "sendall": lambda end: end.sendall(b"x"),
    "write": lambda end: end.write(b"x"),
    "recv": lambda end: end.recv(1),  # it answers the end of the stream with an alert
    "recv_into": lambda end: end.recv_into(bytearray(1)),
    "unwrap": lambda end: end.unwrap(),
    "do_handshake": lambda end: end.do_handshake(),
}


@pytest.mark.parametrize("call", SENDING_CALLS)
def test_a_broken_socket_leaves_the_other_connections_of_its_thread_alone(tmp_path, call):
    node = Node(tmp_path)
    with connected_sockets(node) as (healthy, its_peer), connected_sockets(node) as (broken, lost_peer):
        in_memory = handshake(tls.node_client_context(node.ca_file), tls.node_server_context(node.file), "node")
        shake_hands(healthy, its_peer)
        if call == "do_handshake":
            with pytest.raises(ssl.SSLWantReadError):
                broken.do_handshake()
        else:
            shake_hands(broken, lost_peer)
        lost_peer.shutdown(socket.SHUT_RDWR)
        with suppress(OSError):  # what is raised depends on OpenSSL's version
            SENDING_CALLS[call](broken)
        for connection in (healthy, in_memory):
            with pytest.raises(ssl.SSLWantReadError):
                connection.read(1)
        its_peer.sendall(b"y")
        assert healthy.recv(1) == b"y"
