"""One HTTP worker: the ring's devices connected, the object model on them, both dialects on that, and the port.

It is ready when every device has been tried once, so that the first request of a client meets a connected cluster. It
follows the rings while it runs. Told to stop, it takes no more connections, finishes what runs, and goes.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio

from proxy.audit.requests import RequestAudit
from proxy.forwarding import TrustedProxies
from proxy.http.limits import HttpLimits
from proxy.http.listeners import open_listeners
from proxy.http.server import HttpServer
from proxy.iam.app import IamApp
from proxy.iam.issuers import Issuers, fetch_document
from proxy.identity.identity import Identity
from proxy.identity.projects import Projects
from proxy.metering.counters import Counters
from proxy.metering.ledger import Ledger
from proxy.migration.read_through import ReadThrough
from proxy.monitoring.health.asking import is_readable
from proxy.monitoring.health.watch import HealthWatch, rebuilder_counts, replicator_backlog
from proxy.monitoring.metrics import Metrics
from proxy.monitoring.rejections import Rejections
from proxy.relay import store_relay
from proxy.reports.activity import Activity
from proxy.s3.app import S3App
from proxy.s3.settings import S3Settings
from proxy.server import ProxyServer
from proxy.sites.s3_api import replication_operations
from proxy.store.model import StoreError
from proxy.store.names import accounts_of
from proxy.store.replicas.cluster import Cluster
from proxy.store.replicas.repair_limit import limit_repair
from proxy.store.store import ObjectStore
from proxy.swift.app import SwiftApp
from proxy.swift.settings import SwiftSettings
from proxy.swift.web.domains import StorageDomains
from proxy.website import Websites
from ringstead.errors import ClusterBusy, ConfigError
from ringstead.processes.audit_collector import AuditCollector
from ringstead.processes.control import Answer, control_path, serve_control
from ringstead.processes.file_limit import connections_within, raise_file_limit
from ringstead.processes.life import Stop
from ringstead.processes.neighbours import Neighbours
from ringstead.processes.sockets import listen
from ringstead.rings.following import RingFollower
from ringstead.rings.in_force import addresses
from ringstead.rings.spread import sources_of
from ringstead.services.proxy_listings import listing_operations
from ringstead.settings.cluster_key import cluster_keys, is_copy, load_wire_key
from ringstead.settings.config import ProxyConfig
from ringstead.settings.master_keys import MasterKeyFile
from ringstead.settings.wire_tls import client_context
from storage_node.cluster_time import MajorityClock
from storage_node.wire.store_relay import SOCKET_SUFFIX

if TYPE_CHECKING:  # what parses certificates is loaded only where there is one
    from proxy.certificates import ServerCertificate
    from proxy.monitoring.tracing import Tracing

DRAIN_S: Final = 10.0
"""How long running requests may take to finish when it is told to stop."""
FLUSH_S: Final = 3.0
"""How long storing the buckets' access logs and the usage may take after that."""


def log_access(
    method: str,
    target: bytes,
    status: int,
    received_bytes: int,
    sent_bytes: int,
    duration_s: float,
    transaction_id: str,
) -> None:
    """A line for each response. The query is left out: presigned requests carry their signature in it."""
    structlog.get_logger("access").info(
        "request",
        method=method,
        path=target.partition(b"?")[0].decode("latin-1"),
        status=status,
        received_bytes=received_bytes,
        sent_bytes=sent_bytes,
        duration_ms=round(duration_s * 1000, 3),
        transaction_id=transaction_id,
    )


async def run_proxy(config: ProxyConfig, stop: Stop, ready: Callable[[], None]) -> None:
    """Serve HTTP until told to stop. Raises RingsteadError where it cannot begin."""
    follower = RingFollower(config, backup=True)
    key = cluster_keys(config.cluster_key_file)
    wire_key = load_wire_key(config.cluster_key_file)
    cluster = Cluster(
        follower.rings,
        wire_key,
        MajorityClock(config.writer),
        addresses(config),
        follower.local_devices(),
        monotonic=trio.lowlevel.current_clock().current_time,  # a third of the cost of trio.current_time
        is_copy=is_copy(config.cluster_key_file),
        ssl_context=client_context(config.cluster_key_file),
    )
    store = ObjectStore(cluster, master_keys=MasterKeyFile(config).load)
    store.writes.pending.enabled = True
    tracing = None if cluster.is_copy else load_tracing(config, store)
    store.reads.source = None if cluster.is_copy else ReadThrough(store, key)

    def now_s() -> float:
        return store.now_us() / 1e6

    identity = Identity(store, key, clock=now_s)
    metrics = Metrics(config.title, config.socket_dir)
    health = HealthWatch(
        cluster,
        partial(replicator_backlog, config.socket_dir, time.time),
        lambda: follower.problem,
        store,
        partial(rebuilder_counts, config.socket_dir, time.time),
    )
    metrics.show_families(health.families)
    s3_settings = S3Settings(
        region=config.s3_region,
        host_suffixes=config.s3_domains,
        lifecycle_day_s=config.lifecycle_day_s,
        lifecycle_archives_small_objects=config.lifecycle_archives_small_objects,
        customer_key_http_networks=config.customer_key_http_networks,
    )
    activity = Activity(store, s3_settings)
    metrics.add_gauge(
        "bucket_log_lines_dropped",
        "Lines of buckets' access logs that could not be stored.",
        lambda: activity.logs.dropped,
    )
    collector = AuditCollector(store, config.socket_dir, config.title)
    audit = RequestAudit(collector.add, now_s)
    counters = Counters(config.socket_dir, now_s)
    s3 = S3App(
        store,
        identity,
        s3_settings,
        now_us=store.now_us,
        operations=replication_operations(store, identity),
        audit=audit,
        watch=activity.of_s3,
        meter=counters.count,
    ).handle
    swift = SwiftApp(store, identity, _swift_settings(config), clock=now_s, audit=audit)
    websites = Websites(store, s3, config.website_domains)
    issuers = Issuers(config.oidc_issuers, partial(fetch_document, ca_file=config.oidc_ca_file))
    swift_handler = activity.of_swift(swift.handle)
    storage_domains = StorageDomains(swift_handler, config.swift_domains, (*config.s3_domains, *config.website_domains))
    s3_handler = activity.of_s3(s3)
    proxy_server = ProxyServer(
        swift_handler,
        s3_handler,
        metrics,
        websites=(websites.bucket_of, activity.of_websites(websites)),
        healthy=lambda: "stopping" if stop.asked else unhealthy(cluster),
        verdict=lambda: str(health.verdict or ""),
        cluster_health=lambda: health.verdict,
        access_log=log_access if config.access_log else None,
        metrics_networks=config.metrics_networks,
        server_metrics_networks=config.server_metrics_networks,
        iam=IamApp(store, identity, issuers, clock=now_s, audit=audit).handle,
        proxies=TrustedProxies(config.trusted_proxies),
        storage_domains=storage_domains if config.swift_domains else None,
        cross_domain_policy=config.cross_domain_policy,
    )
    limits = http_limits(config, raise_file_limit())
    handle = tracing.handler(proxy_server.handle) if tracing else proxy_server.handle
    ledger = Ledger(store, counters)
    server = HttpServer(
        handle,
        limits,
        access_log=proxy_server.observe,
        rejection_log=Rejections().record,
        meter=counters.count,
        cohorts=True,
        relay=store_relay(key, tracing.handler(s3_handler) if tracing else s3_handler),
        clock=now_s,
    )
    serve_https(config, server, metrics, stop, now_s)

    async def statistics(_: Mapping[str, Any]) -> Answer:
        return {
            **asdict(server.statistics()),
            "late_rows": store.late_rows.statistics()._asdict(),
            "epochs": [ring.epoch for ring in cluster.rings],
            "ring_problem": follower.problem,
        }

    async def accounts() -> set[str]:
        return {account for project in await Projects(identity).all() for account in accounts_of(project.name)}

    sources = partial(sources_of, cluster.replicas)

    try:
        listeners = open_listeners(config.listen, config.port, reuse_port=True)
    except OSError as error:
        raise ClusterBusy(f"{config.listen}:{config.port}: {error.strerror or error}") from error
    listeners.append(listen(f"unix:{config.socket_dir / config.title}{SOCKET_SUFFIX}"))
    async with trio.open_nursery() as nursery:
        await nursery.start(cluster.run)
        await follower.catch_up((cluster,), sources)
        nursery.start_soon(partial(follower.run, connectivity=cluster.connectivity), (cluster,), sources)
        await nursery.start(store.default_cors.follow)
        await nursery.start(metrics.run)
        nursery.start_soon(health.run)
        nursery.start_soon(limit_repair, cluster, server.statistics)
        nursery.start_soon(ledger.run, accounts)
        nursery.start_soon(activity.logs.run, config.bucket_log_interval_s)
        operations = {"statistics": statistics, **listing_operations(identity)}
        await nursery.start(serve_control, control_path(config.socket_dir, config.title), operations)
        await nursery.start(Neighbours(store, config.socket_dir, config.title).run)
        await nursery.start(collector.run)
        async with trio.open_nursery() as serving:
            await serving.start(partial(server.serve, listeners))
            ready()
            await stop.wait()
            server.stop(DRAIN_S)
        with trio.move_on_after(FLUSH_S):
            await activity.logs.flush()
            counters.close()
            with suppress(StoreError, OSError):  # the files stay, and the next proxy publishes them
                await ledger.publish()
            await store.writes.pending.close()
            if tracing is not None:
                await trio.to_thread.run_sync(tracing.close, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


def _swift_settings(config: ProxyConfig) -> SwiftSettings:
    return SwiftSettings(
        public_url=config.public_url.rstrip("/"),
        allow_open_expired=config.allow_open_expired,
        quoted_etags=config.swift_quoted_etags,
        domain_remap=bool(config.swift_domains),
        crossdomain=bool(config.cross_domain_policy),
    )


def load_tracing(config: ProxyConfig, store: ObjectStore) -> Tracing | None:
    """Trace the store's operations if the settings ask for it; else nothing of it is imported. Raises ConfigError."""
    if not config.tracing_endpoint:
        return None
    try:
        from proxy.monitoring.tracing import Tracing
    except ImportError:
        raise ConfigError('tracing_endpoint needs OpenTelemetry: in the checkout, pip install ".[tracing]"') from None
    tracing = Tracing(config.tracing_endpoint, config.tracing_ratio, f"{config.node}/{config.title}")
    tracing.instrument(store)
    return tracing


def serve_https(
    config: ProxyConfig, server: HttpServer, metrics: Metrics, stop: Stop, now_s: Callable[[], float] = time.time
) -> None:
    """Give the server its certificate, if there is one, and on SIGHUP what settings and files say then. Raises ConfigError.

    A certificate that has expired is served all the same, and logged: some clients are told to accept it, and the others
    get to know what is wrong. But it replaces none that is valid.
    """
    log = structlog.get_logger("proxy")

    def use(settings: ProxyConfig, certificate: ServerCertificate) -> None:
        from proxy.certificates import https, utc

        server.use_tls(https(certificate, settings.plain_http_networks))
        metrics.add_gauge(
            "certificate_expiry_time_seconds",
            "When the certificate for HTTPS expires, since 1970.",
            lambda: certificate.expires_s,
        )
        log.info("certificate in use", subject=certificate.subject, expires=utc(certificate.expires_s))

    def reload() -> None:
        try:
            settings = stop.read_settings()
            assert isinstance(settings, ProxyConfig)
            certificate = check_https(settings, now_s)
        except ConfigError as error:
            log.error("SIGHUP changes nothing: there is no new certificate that can be used", reason=str(error))
        else:
            use(settings, certificate)

    certificate = load_https(config)
    if certificate is not None:
        if problem := certificate.problem(time.time()):
            log.warning("clients will not accept the certificate", reason=f"{config.tls_certificate_file}: {problem}")
        use(config, certificate)
    stop.on_hangup = reload


def check_https(config: ProxyConfig, now_s: Callable[[], float] = time.time) -> ServerCertificate:
    """The certificate that the settings name, which is valid now. Raises ConfigError."""
    certificate = load_https(config)
    if certificate is None:
        raise ConfigError("tls_certificate_file is not set")
    if problem := certificate.problem(now_s()):
        raise ConfigError(f"{config.tls_certificate_file}: {problem}")
    return certificate


def load_https(config: ProxyConfig) -> ServerCertificate | None:
    """The certificate that the settings name; None if they name none. Raises ConfigError."""
    if config.tls_certificate_file is None:
        if config.tls_key_file is not None:
            raise ConfigError("tls_key_file is set and tls_certificate_file is not: HTTPS needs both")
        return None
    from proxy.certificates import CertificateError, load_certificate

    try:
        return load_certificate(config.tls_certificate_file, config.tls_key_file)
    except CertificateError as error:
        raise ConfigError(str(error)) from error


def http_limits(config: ProxyConfig, files: int) -> HttpLimits:
    """What clients may cost, by the settings and the number of files that this process may open."""
    connection_count = connections_within(files, config.connections_max)
    if connection_count < config.connections_max:
        structlog.get_logger("proxy").warning(
            "the hard limit of open files leaves room for fewer connections than connections_max; raise it "
            "(LimitNOFILE, ulimit -Hn)",
            files=files,
            connections=connection_count,
        )
    return HttpLimits(
        connection_count_max=connection_count, idle_s=config.idle_timeout_s, send_idle_s=config.download_pause_s
    )


def unhealthy(cluster: Cluster) -> str:
    """Why this worker can serve no request now; "" while it can. It reads this machine's devices without their processes."""
    replicas = cluster.replicas.values()
    if any(replica.reachable for replica in replicas) or any(is_readable(replica) for replica in replicas):
        return ""
    return "no device of the ring is reachable from here"
