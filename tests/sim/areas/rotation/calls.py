"""The way between agents. It admits as `NodeContexts` and `Agent._is_member` do, and signs the same way in every run."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from random import Random
from unittest.mock import patch

import msgpack
import trio
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ringstead.errors import ClusterDown, RingsteadError
from ringstead.node.certificates import Authority
from ringstead.node.keys.exchange import FAILURES, STANDING, Request
from ringstead.node.keys.keeper import KeyKeeper
from ringstead.node.protocol import CONNECT_TIMEOUT_S
from ringstead.settings.node_list import Address
from tests.sim.areas.rotation.nodes import Node, Process, running
from tests.sim.world import Killed, World, grid


class Links:
    """Who listens where, and who reaches whom."""

    def __init__(self, world: World) -> None:
        self.is_faulty = False
        """Whether faults come and go."""
        self.listening: dict[Address, Node] = {}
        self.cuts: list[tuple[Node, Node]] = []
        """The first node can't call the second. The other way may still work, as behind a firewall."""
        self._random = world.stream("network")

    @property
    def rightful(self) -> list[Node]:
        return [node for node in self.listening.values() if node.is_rightful]

    def mend(self, link: tuple[Node, Node]) -> None:
        """End one cut of this link."""
        if link in self.cuts:
            self.cuts.remove(link)

    async def travel(self, caller: Node, called: Node) -> None:
        """Wait while one message of a connection is under way. Raises ClusterDown."""
        is_slow = self.is_faulty and self._random.random() < 0.01
        await trio.sleep(grid(self._random.uniform(0.01, 4.0 if is_slow else 0.05)))
        if (caller, called) in self.cuts:
            await trio.sleep(CONNECT_TIMEOUT_S)
            raise ClusterDown(f"{called} does not answer")
        running.get().check_alive()


class Caller:
    """The `Caller` of a node. A thief's shows the `stolen` certificate, and trusts every agent."""

    def __init__(self, links: Links, node: Node, stolen: str = "") -> None:
        self._links = links
        self._node = node
        self._stolen = stolen

    async def ask(self, address: Address, build: Callable[[str], Request], *, as_member: bool) -> tuple[str, Request]:
        """See `Caller`."""
        node, called = self._node, self._links.listening.get(address)
        if called is None:
            raise ClusterDown("nobody listens there")
        await self._links.travel(node, called)
        agent = called.agent
        if agent is None:
            raise ClusterDown(f"{called} does not run")
        shown = called.certificate if called.nodes else _derived(called.generations.key_set().issuer, address[0])
        peer = (self._stolen or node.certificate) if as_member and called.nodes else ""
        if as_member and not self._stolen and not trusts(node, shown):
            raise ClusterDown(f"{called} is not trusted")
        if peer and not trusts(called, peer):
            raise ClusterDown(f"{called} refuses the certificate")
        await self._links.travel(node, called)
        request = _sent(build(shown))
        await self._links.travel(node, called)
        answer = _sent(_answer(agent.process, agent.keeper, request, peer))
        await self._links.travel(node, called)
        return shown, answer


def trusts(node: Node, certificate: str) -> bool:
    """Return whether the TLS context of a node with a list takes this certificate."""
    nodes = node.nodes
    assert nodes is not None
    if certificate == node.certificate or nodes.lists(certificate):
        return True
    return bool(nodes.authority) and _has_signed(nodes.authority, certificate)


def _answer(process: Process, keeper: KeyKeeper, request: Request, peer: str) -> Request:
    """Answer as `Agent._answer` does. Raises RingsteadError."""
    exchange, nodes = keeper.exchange, process.node.nodes
    try:
        with process.acting():
            process.check_alive()
            if request["do"] == STANDING:
                return exchange.answer_standing(request, keeper.confirmed)
            if peer or nodes is None or nodes.takes_strangers:
                return exchange.answer(request, peer)
    except Killed:
        raise ClusterDown("the agent has died") from None
    except FAILURES as error:
        raise RingsteadError(str(error)) from error
    raise RingsteadError("only members may ask that")


def _sent(message: Request) -> Request:
    return dict(msgpack.unpackb(msgpack.packb(message)))


@lru_cache(maxsize=1024)
def _has_signed(authority: str, certificate: str) -> bool:
    issuer = x509.load_pem_x509_certificate(authority.encode())
    try:
        x509.load_pem_x509_certificate(certificate.encode()).verify_directly_issued_by(issuer)
    except (ValueError, InvalidSignature):
        return False
    return True


def _derived(cluster_key: bytes, address: str) -> str:
    """Return the certificate that a node without a list shows."""
    return Authority(cluster_key).for_node(address).partition("-----BEGIN PRIVATE")[0]


@contextmanager
def seeded_certificates(random: Random) -> Iterator[None]:
    """Let the seed decide keys and signatures. Of two certificates with one serial, the higher text wins."""

    def generate(curve: ec.EllipticCurve) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(random.getrandbits(250) + 1, curve)

    def sign(authority: Authority, builder: x509.CertificateBuilder) -> str:
        certificate = builder.sign(authority._key, hashes.SHA256(), ecdsa_deterministic=True)
        return certificate.public_bytes(serialization.Encoding.PEM).decode()

    with patch.object(ec, "generate_private_key", generate), patch.object(Authority, "_sign", sign):
        yield
