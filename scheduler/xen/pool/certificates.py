"""Learns the hosts' addresses and certificates from the master, and follows renewals.

A renewal changes the host's field `certificates`, which arrives as an event. One that bypasses the database
(`host-emergency-reset-server-certificate`, a replaced file) is noticed when the host is refused. Either way the master is
asked with `host.get_server_certificate`; what a host shows by itself is never believed.

The master's own renewal can only be learned over a connection that was verified before it. xapi reloads stunnel, which
keeps open connections, so the follower asks over the one that waits for events. If no connection is left, the operator
has to give the new fingerprint.
"""

from __future__ import annotations

import hashlib
import math
import re
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, Final

import trio

from scheduler.drivers.access import KnownHost
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.xen.api.session import PoolSession
from scheduler.xen.pool.cache import PoolCache

ASK_S_MAX: Final = 3.0
RETRY_S: Final = 60.0
"""After the master could not tell a certificate. It passes the call on to the host, so a hung host holds a session."""
METHOD: Final = "host.get_server_certificate"
_PEM: Final = re.compile(r"-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----")


def fingerprint_of(pem: object) -> str:
    """The SHA-256 of the first certificate in a text; empty if there is none."""
    found = _PEM.search(str(pem))
    try:
        return hashlib.sha256(ssl.PEM_cert_to_DER_cert(found[0])).hexdigest() if found else ""
    except ValueError:
        return ""


class Certificates:
    """Keeps what a session's `Trust` knows up to date with the `cache`."""

    def __init__(self, session: PoolSession, cache: Callable[[], PoolCache]) -> None:
        self._session = session
        self._cache = cache
        self._asked_at: dict[str, object] = {}
        """By host, its field `certificates` when the master last answered."""
        self._failures: dict[str, tuple[float, str]] = {}
        """By host, when and why the master last failed to."""

    def forget(self) -> None:
        """Ask about every host again."""
        self._asked_at.clear()
        self._failures.clear()

    def suspect(self, ref: str) -> None:
        """Have a refused host's certificate fetched again: it may have a new one."""
        self._asked_at.pop(ref, None)

    def is_stale(self, ref: str) -> bool:
        """Whether the master should be asked about a host."""
        host = self._cache().record("host", ref)
        if host is None or not self._session.trust.is_verifying:
            return False
        return ref not in self._asked_at or self._asked_at[ref] != host.get("certificates")

    def is_due(self, ref: str) -> bool:
        """Return whether to fetch a host's certificate now: it is stale, and no attempt has failed a short while ago."""
        return self.is_stale(ref) and trio.current_time() - self._failures.get(ref, (-math.inf, ""))[0] > RETRY_S

    def note_on(self, ref: str) -> str:
        """Why the master's word did not help with a host that is refused."""
        if ref in self._failures:
            return f"the master cannot report its certificate ({self._failures[ref][1]})"
        return "the master reports another certificate for it, so something else may answer at its address"

    async def learn(self, ref: str, ask: Callable[..., Awaitable[Any]] | None = None) -> None:
        """Ask the master for a host's certificate, with `PoolSession.call` unless `ask` is given."""
        trust, host = self._session.trust, self._cache().record("host", ref)
        if host is None or not trust.is_verifying:
            return
        try:
            pem = await (ask or self._session.call)(METHOD, ref, timeout_s=ASK_S_MAX)
        except HypervisorError as error:
            self._failures[ref] = trio.current_time(), error.code or "no answer"
            return
        if trust is self._session.trust:  # otherwise the operator has changed whom to trust meanwhile
            self._asked_at[ref] = host.get("certificates")
            self._failures.pop(ref, None)
            self.update({ref: fingerprint_of(pem)})

    def update(self, fingerprints: dict[str, str] | None = None) -> None:
        """Take over the hosts of the cache, and new fingerprints by reference."""
        cache, trust = self._cache(), self._session.trust
        hosts = [
            KnownHost(str(host.get("uuid")), str(host.get("address")), (fingerprints or {}).get(ref, ""))
            for ref, host in cache.table("host").items()
        ]
        for pool in cache.table("pool").values() if hosts else ():
            self._session.remember(trust.known.updated(str(pool.get("uuid")), hosts, trust.settings.fingerprints))
