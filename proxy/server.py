"""The proxy's entry point: which dialect a request is for, and the pages that are nobody's dialect.

    /healthcheck        200 while this worker can serve, with the verdict on the cluster; else 503 with the reason
    /minio/health/…     the same for probes that were set up for MinIO (see minio_probes)
    /metrics            what the workers of this machine have done (see metrics); for clients of some networks only
    /v1/…  /auth/…  /v1.0  /info     Swift
    an account's or a container's host     Swift
    a website's host    that website
    a form posted to /  IAM and STS
    all else            S3

A request that carries an S3 signature is S3's whatever its path, so a bucket may be called `v1` or `info`.

What a reverse proxy says of its client is put right first (see forwarding).

Invariant: the hot path pays a few tests for all this.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Sequence

from old_imports import renamed_in
from proxy.forwarding import UNIX, TrustedProxies, host_of, may_hide_client
from proxy.http.message import Handler, Refusal, Request, Response
from proxy.http.service import AccessLog
from proxy.iam.app import is_iam_request
from proxy.monitoring.health import minio_probes
from proxy.monitoring.health.verdict import HealthVerdict
from proxy.monitoring.metrics import Metrics, dialect_of, wants_legacy
from proxy.networks import PRIVATE_NETWORKS, THIS_MACHINE, is_within, parse_networks
from proxy.swift.web import crossdomain
from proxy.swift.web.domains import StorageDomains

__getattr__ = renamed_in(__name__)

__all__ = ["PRIVATE_NETWORKS", "ProxyServer", "host_of"]

_SIGNED = (b"X-Amz-Signature=", b"X-Amz-Algorithm=", b"AWSAccessKeyId=")
_MEANT_FOR_SWIFT = re.compile(rb"//|/v[\d.]+(/|$)")
"""With a token, these paths are a Swift client's: another version of its API, or a mistake."""
_TEXT = (b"Content-Type", b"text/plain; charset=utf-8")
_EXPOSITION = (b"Content-Type", b"text/plain; version=0.0.4; charset=utf-8")


class ProxyServer:
    """Chooses who answers. Give `handle` to the HttpServer as its handler and `observe` as its access log.

    `healthy` gives the reason why this worker can serve no request, or "" while it can; `verdict` what there is to say of
    the cluster, which names machines and is told to those who may read the metrics. `access_log` is called for every
    response, if it is given. `proxies` are those whose word about their clients counts. `cluster_health` gives the
    verdict as a value; None before there is one.
    """

    def __init__(
        self,
        swift: Handler,
        s3: Handler,
        metrics: Metrics,
        *,
        healthy: Callable[[], str] = lambda: "",
        verdict: Callable[[], str] = lambda: "",
        access_log: AccessLog | None = None,
        metrics_networks: Sequence[str] = PRIVATE_NETWORKS,
        proxies: TrustedProxies | None = None,
        websites: tuple[Callable[[Request], bytes], Handler] | None = None,
        cluster_health: Callable[[], HealthVerdict | None] = lambda: None,
        iam: Handler | None = None,
        server_metrics_networks: Sequence[str] = THIS_MACHINE,
        storage_domains: StorageDomains | None = None,
        cross_domain_policy: str = "",
    ) -> None:
        self._storage_domains = storage_domains
        self._cross_domain_policy = cross_domain_policy
        self._swift = swift
        self._s3 = s3
        self._iam = iam
        self._websites = websites
        """Which bucket's website a request is for, and who answers it then."""
        self._metrics = metrics
        self._healthy = healthy
        self._verdict = verdict
        self._cluster_health = cluster_health
        self.observe: AccessLog = metrics.record
        """Counts a response, and logs it where that is wanted. An `AccessLog`."""
        if access_log is not None:
            self.observe = _both(metrics.record, access_log)
        self._metrics_networks = parse_networks(metrics_networks)
        self._server_metrics_networks = parse_networks(server_metrics_networks)
        self._proxies = proxies or TrustedProxies()

    def handle(self, request: Request) -> Awaitable[Response]:
        """Answer a request. A `Handler`. It returns the dialect's coroutine, so that no wait passes through here."""
        headers = request.headers
        if b"x-forwarded-for" in headers or b"x-forwarded-proto" in headers or b"x-forwarded-host" in headers:
            self._proxies.restore(request)
        if request.path == b"/" and self._iam is not None and is_iam_request(request):
            return self._iam(request)
        authorization = headers.get(b"authorization")
        if authorization is not None and authorization.startswith(b"AWS"):
            return self._s3(request)
        if request.query and any(mark in request.query for mark in _SIGNED):
            return self._s3(request)
        if self._storage_domains and self._storage_domains.prefix_of(request) and request.path != b"/healthcheck":
            return self._storage_domains.handle(request)
        if b"x-auth-token" not in headers and self._websites and self._websites[0](request):
            return self._websites[1](request)
        dialect = dialect_of(request.target)
        if dialect == "swift" or (b"x-auth-token" in headers and _MEANT_FOR_SWIFT.match(request.path)):
            return self._swift(request)
        if dialect == "own":
            return self._own_page(request)
        if request.path in minio_probes.PATHS and request.method in ("GET", "HEAD"):
            return self._probe(request)
        if self._cross_domain_policy and request.path == crossdomain.PATH and request.method == "GET":
            return self._cross_domain_page(request)
        if (b"x-auth-user" in headers or b"x-storage-user" in headers) and request.path.startswith(b"/auth/"):
            return self._swift(request)  # without these headers it is an object of the bucket `auth`
        return self._s3(request)

    async def _probe(self, request: Request) -> Response:
        return minio_probes.answer(request, self._healthy(), self._cluster_health())

    async def _cross_domain_page(self, request: Request) -> Response:
        stored = await self._s3(request)
        return crossdomain.policy_page(request, self._cross_domain_policy) if stored.status in (403, 404) else stored

    async def _own_page(self, request: Request) -> Response:
        if request.method not in ("GET", "HEAD"):
            return Refusal(405, "GET or HEAD", [_TEXT, (b"Allow", b"GET, HEAD")])
        if request.path.rstrip(b"/") == b"/healthcheck":
            return self._health_page(request)
        secret = self._kept_from(request)
        if secret:
            return Refusal(403, secret, [_TEXT])
        servers = request.client == UNIX or is_within(host_of(request.client), self._server_metrics_networks)
        page = await self._metrics.page(legacy=wants_legacy(request.query), servers=servers)
        return Response(200, [_EXPOSITION], page)

    def _health_page(self, request: Request) -> Response:
        """503 only where this worker can't serve: load balancers act on it, and the others reach the same devices."""
        reason = self._healthy()
        if reason:
            return Refusal(503, reason, [_TEXT])
        verdict = "" if self._kept_from(request) else self._verdict()
        return Response(200, [_TEXT], f"OK\n{verdict}\n".encode() if verdict else b"OK")

    def _kept_from(self, request: Request) -> str:
        """Why a client is not told how the cluster is; empty if it is."""
        if may_hide_client(request.headers):
            return "metrics are not shown through a proxy that sends no X-Forwarded-For"
        if request.client != UNIX and not is_within(host_of(request.client), self._metrics_networks):
            return "metrics are shown to the networks in metrics_networks only"
        return ""


def _both(count: AccessLog, log: AccessLog) -> AccessLog:
    """Tell two of every response."""

    def observe(
        method: str,
        target: bytes,
        status: int,
        received_bytes: int,
        sent_bytes: int,
        duration_s: float,
        transaction_id: str,
    ) -> None:
        count(method, target, status, received_bytes, sent_bytes, duration_s, transaction_id)
        log(method, target, status, received_bytes, sent_bytes, duration_s, transaction_id)

    return observe
