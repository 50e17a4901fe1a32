"""A copy of a node's whole folder, and what it can still do in the test's own cluster.

Each question returns the names of what has worked. So one function is both the check and its control.
"""

from __future__ import annotations

import hmac
import http.client
import secrets
import shutil
import socket
import sqlite3
import ssl
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import urlsplit

import trio

from proxy.identity.identity import Identity
from proxy.identity.tokens import Token
from proxy.identity.users import CorruptRecord
from proxy.store.encryption.key_service import KEYRING
from proxy.store.encryption.keyring import unseal as unseal_keyring
from proxy.store.model import StoreError
from proxy.store.store import ObjectStore
from ringstead.commands.access import open_store
from ringstead.errors import RingsteadError
from ringstead.node import protocol
from ringstead.node.certificates import Authority, new_identity
from ringstead.node.lease_signatures import NodeSigner
from ringstead.settings.cluster_key import cluster_keys, load_key_generations, load_wire_key, write_private
from ringstead.settings.config import ProxyConfig
from ringstead.settings.master_keys import derive_masters
from ringstead.settings.wire_tls import TlsFiles
from ringstead_common.tls import client_context, server_context, unchecked_context
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.calls.ring import ReadRingConfig
from scheduler.libvirt.network.leases.messages import Ask, seal, unseal
from scheduler.libvirt.ring_disks.calls import ListCopies
from scheduler.libvirt.ring_disks.network import Sockets
from scheduler.libvirt.wire import Access, Agent
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.stacks import signal_secrets
from scheduler.stacks.state import state_place
from storage_node.wire.connect import Peer, dial
from storage_node.wire.handshake import Purpose
from tests.nodes.cloud_site import CloudNode, CloudSite
from tests.support.waiting import TIMEOUT_S

T = TypeVar("T")

AGENT_PORT: Final = 6200
DEVICE_PORT: Final = 6201
COMPUTE_PORT: Final = 6300
DISKS_PORT: Final = 6301
LEASE_PORT: Final = 4788
S3_PORT: Final = 8080
API_PORT: Final = 8081
TCP_SERVICES: Final = ("agent", "device", "compute", "disk calls", "disk copies")
UDP_SERVICES: Final = ("router leases", "address lease")
_ADDING_CAS: Final = threading.Lock()


def ca_file(node: CloudNode) -> Path:
    return TlsFiles(node.state / "cluster.key").authority


def clients_ca_file(site: CloudSite) -> Path:
    """Return the file of a client that adds each new `ca.pem` before its next request, and drops no CA."""
    file = site.hosts.folder / "clients-ca.pem"
    with _ADDING_CAS:
        before = file.read_text() if file.exists() else ""
        added = [text for node in site.nodes if (text := ca_file(node).read_text()) not in before]
        if added:
            write_private(file, "".join([before, *added]))
    return file


def https_status(site: CloudSite, node: CloudNode, port: int, method: str, path: str, **options: object) -> int:
    """Send a request from the outside world, and return its status."""

    async def send() -> int:
        context = client_context(ca_file=clients_ca_file(site))
        with closing(http.client.HTTPSConnection(node.address, port, context=context, timeout=TIMEOUT_S)) as connection:
            connection.request(method, path, **options)
            return connection.getresponse().status

    return site.run(send)


def signal_status(site: CloudSite, node: CloudNode, url: str) -> int:
    """Signal a wait condition's handle through this node's API."""
    headers = {"Content-Type": "application/json"}
    return https_status(site, node, API_PORT, "POST", urlsplit(url).path, body='{"id": "1"}', headers=headers)


class CopiedNode:
    """The folder of `node` as it is now. `site.nodes` are the nodes that it is tried on."""

    def __init__(self, site: CloudSite, node: CloudNode, folder: Path) -> None:
        self._site = site
        self._folder = folder
        shutil.copytree(node.state, folder, symlinks=True, ignore=shutil.ignore_patterns("run", "logs"))
        self._key_file = folder / "cluster.key"
        self._keys = cluster_keys(self._key_file)
        self._secrets = PoolSecrets(self._keys)
        self._keyring_secrets: set[bytes] = set()
        """The ids of all secrets that it has ever found in the keyring."""

    # ----------------------------------------------------------------------------------------------------- connections

    def connections(self) -> set[str]:
        """Return the services that answer it, such as `n1 agent`."""
        found = set()
        for node in self._site.nodes:
            for service in TCP_SERVICES:
                if any(self._site.run(partial(self._connects, node, service, each)) for each in self._contexts()):
                    found.add(f"{node.name} {service}")
            for service in UDP_SERVICES:
                if self._site.run(partial(self._gets_vote, node, service)):
                    found.add(f"{node.name} {service}")
        return found

    def _contexts(self) -> Iterator[ssl.SSLContext]:
        """Yield contexts with its own certificate, with a new one from its CA, and with none. They trust any server."""
        signed = self._folder / "signed.pem"
        signed.write_text(new_identity(Authority(self._keys().present), ["10.231.0.1"]))
        for file in (TlsFiles(self._key_file).identity, signed, None):
            context = unchecked_context(minimum_version=ssl.TLSVersion.TLSv1_3)
            if file is not None:
                context.load_cert_chain(file)
            yield context

    async def _connects(self, node: CloudNode, service: str, context: ssl.SSLContext) -> bool:
        access = Access(load_wire_key(self._key_file), context)
        with trio.fail_after(TIMEOUT_S), suppress(OSError, RingsteadError, HypervisorError, trio.BrokenResourceError):
            if service == "agent":
                request = {"do": "report", "proof": protocol.member_proof(self._key_file)}
                await protocol._ask(node.address, AGENT_PORT, context, request)
            elif service == "device":
                address, name = f"{node.address}:{DEVICE_PORT}", next((node.state / "devices").iterdir()).name
                opened = await dial(
                    Peer(address, name, access.key, b"", context, lambda: 0, secrets.token_bytes), Purpose.CONTROL
                )
                opened.transport.close()
            elif service == "compute":
                await Agent(node.name, f"{node.address}:{COMPUTE_PORT}", access).call(ReadRingConfig())
            elif service == "disk calls":
                await Agent(node.name, f"{node.address}:{DISKS_PORT}", access).call(ListCopies())
            else:
                (await Sockets(access, lambda sr: None).connect(f"{node.address}:{DISKS_PORT}")).close()
            return True
        return False

    def open_connection(self, node: CloudNode) -> ssl.SSLSocket:
        """Return a connection to the copies of a node's disks, which has no time limit."""

        async def connect() -> socket.socket:
            access = Access(load_wire_key(self._key_file), next(self._contexts()))
            return (await Sockets(access, lambda sr: None).connect(f"{node.address}:{DISKS_PORT}")).socket

        return self._site.run(connect)

    async def _gets_vote(self, node: CloudNode, service: str) -> bool:
        """Ask for no lease, with and without a signature, and then as the node itself, whose answer must come."""
        port, purpose = (
            (LEASE_PORT, b"network leases")
            if service == "router leases"
            else (AGENT_PORT, b"ringstead cluster address")
        )
        key = hmac.digest(load_wire_key(self._key_file), purpose, "sha256")
        signers = (None, NodeSigner(self._key_file), NodeSigner(node.state / "cluster.key"))
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.settimeout(TIMEOUT_S)
            probe.connect((node.address, port))
            for number, signer in enumerate(signers):
                probe.send(seal(Ask("probe", 1, number, 0, 0, {}), key, signer))
            return unseal(probe.recv(1 << 16), key).round < len(signers) - 1

    # --------------------------------------------------------------------------------------------------- what it signs

    def accepted_signatures(self, token: Token) -> set[str]:
        """Return who accepts a new token like this one, and whose `ca.pem` accepts a new certificate for clients."""
        signer = self._with_store(self._identity).signer
        text = signer.sign(
            replace(token, id=secrets.token_hex(8), issued_s=int(time.time()), expires_s=int(time.time()) + 600)
        )
        found = set()
        for node in self._site.nodes:
            for name, port, path in (("Swift", S3_PORT, "/v1/AUTH_admin"), ("API", API_PORT, "/identity/v3/projects")):
                status = https_status(self._site, node, port, "GET", path, headers={"X-Auth-Token": text})
                assert status in (200, 204, 401), (node.name, name, status)
                if status != 401:
                    found.add(f"{node.name} {name} token")
            if self._passes_for(node):
                found.add(f"{node.name} certificate")
        return found

    def open_token(self, text: str) -> Token:
        return self._with_store(self._identity).signer.open(text.encode(), time.time())

    def _passes_for(self, node: CloudNode) -> bool:
        """Tell whether a client that has the node's `ca.pem` takes a new certificate for the node's. It stays in memory."""
        file = self._folder / "signed.pem"
        file.write_text(Authority(self._keys().present).for_clients([node.address], datetime.now(UTC)))
        there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
        server = server_context(file).wrap_bio(there, back, server_side=True)
        client = client_context(ca_file=ca_file(node)).wrap_bio(back, there, server_hostname=node.address)
        for end in (client, server):
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        try:
            client.do_handshake()
        except ssl.SSLCertVerificationError:
            return False
        return True

    def signed_signal_urls(self, url: str) -> list[str]:
        """Return the URLs that it can sign for the resource whose own URL this is."""
        start, resource_id, _ = url.rsplit("/", 2)
        signed = (
            signal_secrets.derived_secret(self._secrets, resource_id),
            signal_secrets.random_secret(self._secrets, resource_id, secrets.token_bytes),
        )
        return [f"{start}/{resource_id}/{each}" for each in signed]

    # ----------------------------------------------------------------- what it opens, if it is given the stored bytes

    def opened(self, bucket: str, object_name: str, access_key: str, signal_url: str) -> set[str]:
        """Return which of these it can decrypt: an object, a user's secret key, and a stack's resource with its URL."""

        async def open_stored(store: ObjectStore) -> set[str]:
            found = set()
            masters = derive_masters(load_key_generations(self._key_file))
            with suppress(StoreError):
                keyring, _ = unseal_keyring((await store.records.read(KEYRING)).data, masters)
                self._keyring_secrets |= keyring.secrets.keys()
            info, _ = await store.read_object("AUTH_admin", bucket.encode(), object_name.encode())
            if info.envelope.secret_id in self._keyring_secrets:
                found.add("object")
            with suppress(CorruptRecord):
                await (await self._identity(store)).by_access_key(access_key)
                found.add("access key")
            return found

        found = self._with_store(open_stored)
        _, resource_id, secret = signal_url.rsplit("/", 2)
        with suppress(SecretUnreadable):
            if secret.encode() in self._secrets.open_bytes(state_place(resource_id), self._sealed_state(resource_id)):
                found.add("signal URL")
        return found

    def _sealed_state(self, resource_id: str) -> bytes:
        """Return a resource's sealed state from the active controller's database, which has changed last."""
        files = [file for node in self._site.nodes for file in node.state.glob("scheduler/controller.db-wal")]
        newest = max(files, key=lambda file: file.stat().st_mtime).with_suffix(".db")
        with closing(sqlite3.connect(f"file:{newest}?mode=ro", uri=True)) as database:
            return database.execute("SELECT sealed FROM stack_resources WHERE id = ?", (resource_id,)).fetchone()[0]

    async def _identity(self, store: ObjectStore) -> Identity:
        return Identity(store, self._keys)

    def _with_store(self, work: Callable[[ObjectStore], Awaitable[T]]) -> T:
        """Run something with the store, as a rightful node reaches it."""
        state = self._site.nodes[0].state
        settings = ProxyConfig(
            ring_file=state / "cluster.ring", cluster_key_file=state / "cluster.key", socket_dir=self._folder / "run"
        )

        async def run() -> T:
            async with open_store(settings) as store:
                return await work(store)

        return self._site.run(run)
