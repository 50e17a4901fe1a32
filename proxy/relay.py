"""The proxy's end of the connections that compute hosts relay for guests; see `storage_node.wire.store_relay`."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from proxy.http.message import Handler
from proxy.http.service import Relay
from proxy.http.tls_socket import Tls
from storage_node.wire.store_relay import ACCEPTED, greeted_address, relay_seed, server_certificate

CERTIFICATES_MAX: Final = 256
"""One is kept for each service address. Making one takes about a millisecond."""


def store_relay(cluster_key: bytes, s3: Handler) -> Relay:
    """What an `HttpServer` needs to serve such connections, with `s3` alone."""

    @lru_cache(CERTIFICATES_MAX)
    def tls_at(address: str) -> Tls:
        from proxy.certificates import https_only  # loaded only where there is a certificate

        return https_only(*server_certificate(relay_seed(cluster_key), address))

    return Relay(lambda first: tls_at(address) if (address := greeted_address(first)) else None, ACCEPTED, s3)
