"""The proxy's end of the connections that compute hosts relay for guests; see `storage_node.wire.store_relay`."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from proxy.http.message import Handler
from proxy.http.service import Relay
from proxy.http.tls_socket import Tls
from ringstead_common.cluster_keys import ClusterKeys, KeySet, as_keys
from storage_node.wire.store_relay import ACCEPTED, greeted_address, server_certificate

CERTIFICATES_MAX: Final = 256
"""One is kept for each service address. Making one takes about a millisecond."""


def store_relay(cluster_key: bytes | ClusterKeys, s3: Handler) -> Relay:
    """What an `HttpServer` needs to serve such connections, with `s3` alone."""
    keys = as_keys(cluster_key)

    @lru_cache(CERTIFICATES_MAX)
    def tls_at(now: KeySet, address: str) -> Tls:
        from proxy.certificates import https_only  # loaded only where there is a certificate

        return https_only(*server_certificate(now, address))

    return Relay(lambda first: tls_at(keys(), address) if (address := greeted_address(first)) else None, ACCEPTED, s3)
