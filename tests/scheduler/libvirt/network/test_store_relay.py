"""The relay from guests to the object store, with real packets and a real store that has no TLS."""

from __future__ import annotations

import http.client
import shutil
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path

import pytest
import trio

from proxy.certificates import https_only
from proxy.http.message import Request, Response
from proxy.http.server import HttpServer
from proxy.relay import store_relay
from ringstead.settings.cluster_key import load_cluster_key
from ringstead_common.cluster_keys import KeySet
from scheduler.drivers.network_plan import RELAY_PORT, Network, StoreRelay, Subnet
from scheduler.libvirt.network.store_relay import CONNECTIONS_MAX
from storage_node.wire.store_relay import STORE_NAME, authorities_pem, server_certificate
from tests.support.cluster import TestCluster
from tests.support.network_hosts import Machine, NetworkHosts, needs_network_hosts, overlay, port, provider
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, needs_network_hosts]

ADDRESS, NODE = "10.0.0.2", "10.231.0.200"
SUBNETS = (Subnet("10.0.0.0/24", "", ADDRESS), Subnet("fd00::/64", "", "fd00::2"))
PORTS = (port("db", "10.0.0.3", "fd00::3", filtered=True), port("web", "10.0.0.4"))
LAN = overlay("lan", *PORTS, subnets=SUBNETS)
KEY = b"c" * 32


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    made = TestCluster(tmp_path_factory.mktemp("store"), "--workers", "1").start()
    yield made
    made.stop()


def plug(hosts: NetworkHosts, folder: Path, network: Network = LAN, *proxies: tuple[str, int]) -> Machine:
    """The database's guest."""
    hosts[0].socket_folder = str(folder)
    hosts.apply(hosts.plan(network, store_relay=StoreRelay(("db",), proxies)))
    return hosts[0].guest(network, "db")


def key_of(cluster: TestCluster) -> bytes:
    return load_cluster_key(cluster.data / "cluster.key")


def get(guest: Machine, key: bytes, path: str, address: str = ADDRESS, name: str = "") -> bytes:
    """The body, after verifying the certificate; empty if the connection is closed."""
    context = ssl.create_default_context(cadata=authorities_pem(KeySet.of(key)))
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    with closing(http.client.HTTPConnection(address, RELAY_PORT)) as client, suppress(ConnectionError, ssl.SSLEOFError):
        client.sock = context.wrap_socket(guest.connect("tcp", address, RELAY_PORT), server_hostname=name or address)
        client.request("GET", path)
        return client.getresponse().read()
    return b""


@pytest.mark.parametrize("network", [LAN, provider("lan", *PORTS, subnets=SUBNETS)], ids=["overlay", "provider"])
def test_only_a_database_gets_through_and_only_to_s3(
    hosts: NetworkHosts, cluster: TestCluster, network: Network
) -> None:
    """Its port has no rule. It loses the relay with its place in the plan."""
    db, web, key = plug(hosts, cluster.data / "run", network), hosts[0].guest(network, "web"), key_of(cluster)
    for path in ("/metrics", "/healthcheck", "/info", "/auth/v1.0"):
        assert b"<Code>" in get(db, key, path)
    assert b"<Code>" in get(db, key, "/", "fd00::2", STORE_NAME)
    assert b"<Code>" in get(db, key, "/", "fd00::2")
    with db.connect("tcp", ADDRESS, RELAY_PORT) as plain:
        plain.sendall(b"GET /metrics HTTP/1.0\r\n\r\n")
        assert b"plain HTTP is not served" in plain.makefile("rb").read()
    assert get(web, key, "/") == b""
    hosts.apply(hosts.plan(network))
    assert get(db, key, "/") == b""


@pytest.mark.skipif(not shutil.which("pgbackrest"), reason="needs pgBackRest")
@pytest.mark.slow
def test_pgbackrest_stores_and_reads(hosts: NetworkHosts, cluster: TestCluster, tmp_path: Path) -> None:
    """It verifies the certificate, and its signatures hold."""
    db, user = plug(hosts, cluster.data / "run"), cluster.credentials
    cluster.ringstead("bucket", "create", "repository")
    (authority := tmp_path / "ca.pem").write_text(authorities_pem(KeySet.of(key_of(cluster))))
    options = {
        "type": "s3", "path": "/repo", "s3-bucket": "repository", "s3-region": "us-east-1", "s3-uri-style": "path",
        "s3-endpoint": ADDRESS, "storage-port": RELAY_PORT, "storage-ca-file": authority,
        "s3-key": user["AWS_ACCESS_KEY_ID"], "s3-key-secret": user["AWS_SECRET_ACCESS_KEY"],
    }  # fmt: skip
    (settings := tmp_path / "conf").write_text("[global]\n" + "".join(f"repo1-{k}={v}\n" for k, v in options.items()))
    text = "0123456789" * 1_000_000
    db.run("pgbackrest", f"--config={settings}", "repo-put", "file", text=text)
    assert db.run("pgbackrest", f"--config={settings}", "repo-get", "file").stdout == text


def test_connections_are_limited(hosts: NetworkHosts, cluster: TestCluster) -> None:
    """Closed ones no longer count. A restarted agent serves without a new plan."""
    db, key = plug(hosts, cluster.data / "run"), key_of(cluster)
    with ExitStack() as stack:
        for _ in range(CONNECTIONS_MAX):
            stack.enter_context(db.connect("tcp", ADDRESS, RELAY_PORT))
        until(lambda: not get(db, key, "/"), "a further connection is closed")
    until(lambda: get(db, key, "/"), "closed connections no longer count")
    hosts[0].kill_agent()
    hosts[0].start_agent()
    until(lambda: get(db, key, "/"), "the new agent listens")


async def test_another_nodes_proxy_takes_over(hosts: NetworkHosts, tmp_path: Path, nursery: trio.Nursery) -> None:
    """Dead proxies and those of an earlier release are passed over. The guest is not taken for its host."""

    async def s3(request: Request) -> Response:
        return Response(200, [], f"{request.scheme} {request.client}".encode())

    async def everything(request: Request) -> Response:
        return Response(200, [], b"everything")

    node = hosts.outsider("node", f"{NODE}/16")
    own_tls = https_only(*server_certificate(KeySet.of(bytes(32)), NODE))
    servers = {8080: HttpServer(everything), 8081: HttpServer(everything, tls=own_tls, relay=store_relay(KEY, s3))}
    for number, server in servers.items():
        listener = node.socket(socket.AF_INET, socket.SOCK_STREAM)
        listener.bind((NODE, number))
        listener.listen()
        await nursery.start(server.serve, [listener])
    (tmp_path / "dead.relay").touch()
    db = await trio.to_thread.run_sync(plug, hosts, tmp_path, LAN, (NODE, 8079), (NODE, 8080))
    assert await trio.to_thread.run_sync(get, db, KEY, "/") == b""
    assert servers[8080].statistics().refused == 1
    plan = hosts.plan(LAN, store_relay=StoreRelay(("db",), ((NODE, 8079), (NODE, 8080), (NODE, 8081))))
    await trio.to_thread.run_sync(hosts.apply, plan)
    answer = await trio.to_thread.run_sync(get, db, KEY, "/")
    assert answer.startswith(f"https relayed, through {hosts[0].address}:".encode())
