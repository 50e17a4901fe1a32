"""What the APIs translate their requests for, and where clients find the services."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from starlette.requests import HTTPConnection

from proxy.audit.log import AuditLog
from proxy.identity.identity import Identity
from proxy.identity.logins import ExternalUsers, Logins
from proxy.monitoring.request_rates import RequestRates
from proxy.store.replicas.cluster import Cluster
from proxy.store.store import ObjectStore
from ringstead.api.port import url_settings
from ringstead.processes.sockets import tcp_address
from ringstead.settings.config import ApiConfig, ProxyConfig
from ringstead_common.cluster_keys import ClusterKeys, as_keys
from scheduler.service.service import CloudService


@dataclass(frozen=True, kw_only=True, eq=False)
class Backend:
    """One cluster, as the HTTP service reaches it."""

    config: ApiConfig
    proxy: ProxyConfig
    """The settings of a proxy of this machine."""
    cluster: Cluster
    store: ObjectStore
    identity: Identity
    cloud: CloudService | None
    """None where no controller runs: there are users and buckets, and no servers."""
    key: bytes | ClusterKeys = field(repr=False)
    """The cluster key. Derive a key for each purpose from it."""
    clock: Callable[[], float] = time.time
    request_rates: RequestRates = field(default_factory=RequestRates)
    ldap: ExternalUsers | None = None
    has_controllers: Callable[[], bool] = lambda: False
    """Whether a node without `cloud` belongs to a cluster that has controllers."""

    def has_cloud(self) -> bool:
        """Whether the cluster has servers and volumes, even if no controller is active now."""
        return self.cloud is not None or self.has_controllers()

    @cached_property
    def keys(self) -> ClusterKeys:
        """The generations of the cluster key."""
        return as_keys(self.key)

    @property
    def logins(self) -> Logins:
        """Exchanges passwords, local or LDAP's, for tokens."""
        return Logins(self.identity, self.ldap)

    @cached_property
    def audit(self) -> AuditLog:
        return AuditLog(self.store)

    def url(self, request: HTTPConnection) -> str:
        """Return the URL at which this client reaches the HTTP service, without a slash at the end."""
        return self._urls(request)["api_url"] or f"{_scheme(request)}://{request.url.netloc}"

    def store_url(self, request: HTTPConnection) -> str:
        """Return the URL at which this client reaches S3 and Swift, without a slash at the end."""
        urls = self._urls(request)
        scheme = _scheme(request) if urls["store_tls"] else "http"
        address = tcp_address(request.url.hostname or self.proxy.node, urls["store_port"])
        return urls["store_url"] or f"{scheme}://{address}"

    def _urls(self, request: HTTPConnection) -> dict[str, Any]:
        return request.scope.get("url_settings") or url_settings(self.config, self.proxy)


def _scheme(request: HTTPConnection) -> str:
    return "https" if request.url.is_secure else "http"
