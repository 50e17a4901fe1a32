"""The service `api`: the HTTP service, put together from its settings.

A controller runs it in its own process, so that a request reaches the cloud service without a hop. On a machine without a
controller it runs alone and offers users and buckets.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import partial

import structlog
import trio

from proxy.certificates import CertificateError, load_certificate
from proxy.http.listeners import open_listeners
from proxy.identity.identity import Identity
from proxy.migration.read_through import ReadThrough
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.api.app import make_app
from ringstead.api.core.backend import Backend
from ringstead.api.core.server import Server
from ringstead.api.identity.ldap import ldap_users
from ringstead.errors import ClusterBusy, ConfigError
from ringstead.processes.control import control_path, serve_control
from ringstead.processes.life import Stop
from ringstead.processes.neighbours import Neighbours
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.settings.cluster_key import load_cluster_key, load_wire_key
from ringstead.settings.config import ApiConfig, ProxyConfig
from ringstead.settings.config_file import load
from ringstead.settings.master_keys import MasterKeyFile
from ringstead.settings.wire_tls import client_context
from scheduler.service.service import CloudService
from storage_node.cluster_time import MajorityClock

log = structlog.get_logger("ringstead.api")


async def run_api(config: ApiConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Serve without a controller until told to stop. Raises RingsteadError where it cannot begin."""
    follower = RingFollower(config)
    wire_key = load_wire_key(config.cluster_key_file)
    cluster = Cluster(
        follower.rings,
        wire_key,
        MajorityClock(config.writer),
        addresses(config),
        follower.local_devices(),
        ssl_context=client_context(config.cluster_key_file),
    )
    sources = partial(sources_of, cluster.replicas)
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        await follower.catch_up((cluster,), sources)
        nursery.start_soon(follower.run, (cluster,), sources)
        await nursery.start(serve_api, config, cluster, None, stop)
        await nursery.start(serve_control, control_path(config.socket_dir, config.title), {})
        ready()
        await stop.wait()
        nursery.cancel_scope.cancel()


async def serve_api(
    config: ApiConfig,
    cluster: Cluster,
    cloud: CloudService | None,
    stop: Stop,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve until cancelled. SIGHUP reads the certificate again. Raises RingsteadError before it has started."""
    proxy = load(ProxyConfig, config.proxy_file)
    key = load_cluster_key(config.cluster_key_file)
    store = ObjectStore(cluster, master_keys=MasterKeyFile(proxy).load)
    store.reads.source = ReadThrough(store, key)
    Neighbours(store, proxy.socket_dir, config.title)  # so that the proxies follow the console's changes

    def now_s() -> float:
        return store.now_us() / 1e6

    identity = Identity(store, key, clock=now_s)
    ldap = ldap_users(config, identity)
    backend = Backend(
        config=config,
        proxy=proxy,
        cluster=cluster,
        store=store,
        identity=identity,
        ldap=ldap,
        cloud=cloud,
        key=key,
        clock=now_s,
    )
    server = Server(make_app(backend), proxy, _tls(config, proxy))

    def reload() -> None:
        try:
            server.tls = _tls(config, proxy)
        except ConfigError as error:
            log.error("SIGHUP changes nothing: there is no new certificate that can be used", reason=str(error))

    try:
        sockets = open_listeners(config.listen, config.port)
    except OSError as error:
        raise ClusterBusy(f"cannot listen at {config.listen}:{config.port}: {error.strerror or error}") from error
    stop.on_hangup = reload
    task_status.started()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(backend.request_rates.run, proxy.socket_dir)
        if ldap is not None:
            nursery.start_soon(ldap.run)
        await server.run(sockets)


def _tls(config: ApiConfig, proxy: ProxyConfig) -> ssl.SSLContext | None:
    """By its own certificate, or else the proxy's. Raises ConfigError."""
    if config.tls_key_file and not config.tls_certificate_file:
        raise ConfigError("tls_key_file is set and tls_certificate_file is not: HTTPS needs both")
    named = config if config.tls_certificate_file else proxy
    if named.tls_certificate_file is None:
        return None
    try:
        return load_certificate(named.tls_certificate_file, named.tls_key_file).context
    except CertificateError as error:
        raise ConfigError(str(error)) from error
