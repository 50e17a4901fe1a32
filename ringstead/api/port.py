"""The part of the HTTP service that exists before its first client: sockets, certificate, and the history of request rates.

Every node serves the console and the OpenStack APIs, and on most nodes nobody ever opens them. So this module imports none
of their code. As with socket activation, the first connection waits in the kernel's queue while the rest is loaded.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable
from typing import Any

import structlog
import trio

from proxy.certificates import CertificateError, load_certificate
from proxy.http.listeners import open_listeners
from proxy.monitoring.request_rates import RequestRates
from ringstead.errors import ClusterBusy, ConfigError
from ringstead.settings.config import ApiConfig, ProxyConfig
from ringstead.settings.config_file import load

log = structlog.get_logger("ringstead.api")


class ApiPort:
    """An open port at which nothing is accepted yet."""

    def __init__(self, config: ApiConfig) -> None:
        """Load the settings and the certificate, and open the listening sockets. Raises RingsteadError."""
        self.config = config
        self.proxy = load(ProxyConfig, config.proxy_file)
        self.tls = _tls(config, self.proxy)
        self.on_reload: Callable[[], None] = lambda: None
        self.request_rates = RequestRates()
        try:
            self.sockets = open_listeners(config.listen, config.port)
        except OSError as error:
            raise ClusterBusy(f"cannot listen at {config.listen}:{config.port}: {error.strerror or error}") from error

    def reload(self) -> None:
        """Read the certificate again. The old one stays if the new one can't be used."""
        try:
            self.tls = _tls(self.config, self.proxy)
        except ConfigError as error:
            log.error("SIGHUP changes nothing: there is no new certificate that can be used", reason=str(error))
        else:
            self.on_reload()

    async def run(self) -> None:
        """Sample the request rates until cancelled."""
        await self.request_rates.run(self.proxy.socket_dir)

    async def wait_for_client(self) -> None:
        """Wait until a connection waits to be accepted."""

        async def watch(listener: socket.socket) -> None:
            await trio.lowlevel.wait_readable(listener)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for listener in self.sockets:
                nursery.start_soon(watch, listener)


def url_settings(config: ApiConfig, proxy: ProxyConfig) -> dict[str, Any]:
    """What a machine's URLs depend on. A relayed request carries those of the node that its client has reached."""
    return {
        "api_url": config.public_url.rstrip("/"),
        "store_url": proxy.public_url.rstrip("/"),
        "store_port": proxy.port,
        "store_tls": proxy.tls_certificate_file is not None,
    }


def _tls(config: ApiConfig, proxy: ProxyConfig) -> ssl.SSLContext | None:
    """Return the TLS context for the API's own certificate, or else the proxy's. Raises ConfigError."""
    if config.tls_key_file and not config.tls_certificate_file:
        raise ConfigError("tls_key_file is set and tls_certificate_file is not: HTTPS needs both")
    named = config if config.tls_certificate_file else proxy
    if named.tls_certificate_file is None:
        return None
    try:
        return load_certificate(named.tls_certificate_file, named.tls_key_file).context
    except CertificateError as error:
        raise ConfigError(str(error)) from error
