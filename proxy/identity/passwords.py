"""Password hashes, and limits on guessing.

A hash is computed in a thread, one at a time. A success is remembered for some seconds, so a client that logs in before
each request costs one hash in that time.

Failures are counted by client address: few for one user, more for all users together. Nothing is counted by user alone,
because anybody could then lock the administrator out. Each process counts for itself.

Rejected: bcrypt and argon2 (scrypt is in the standard library); counting an attempt before its result is known (clients
log in from many threads at once).

Invariant: a client that is over its limit learns nothing about a password, not even from a check that began earlier.
"""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

import trio

from proxy.forwarding import host_of
from proxy.identity.users import BadCredentials, IdentityBusy, TooManyFailures
from proxy.store.cache import remember

PASSWORD_WAITERS_MAX: Final = 64
_COUNTERS_MAX: Final = 50_000


class Rate(NamedTuple):
    """A limit on failures: so many at once, then one in each interval."""

    burst: int
    interval_s: float


PER_USER: Final = Rate(10, 30.0)
PER_CLIENT: Final = Rate(100, 1.0)


class Passwords:
    """Computes and checks hashes. A success is remembered for `known_s`, under a random `key`."""

    def __init__(self, key: bytes, monotonic: Callable[[], float], known_s: float) -> None:
        self._key = key
        self._monotonic = monotonic
        self._known_s = known_s
        self._hashing = trio.CapacityLimiter(1)
        self._known: dict[bytes, float] = {}

    async def hash(self, password: str, salt: bytes) -> bytes:
        return await trio.to_thread.run_sync(_scrypt, _clear(password), salt, limiter=self._hashing)

    async def matches(self, password: str, salt: bytes = bytes(16), expected: bytes = b"") -> bool:
        """Whether a password has the expected hash. Without one it takes as long, and fails. Raises IdentityBusy."""
        proof = hmac.digest(self._key, expected.hex().encode() + b" " + _clear(password), "sha256")
        if self._known.get(proof, 0.0) > self._monotonic():
            return True
        if self._hashing.statistics().tasks_waiting >= PASSWORD_WAITERS_MAX:
            raise IdentityBusy("too many passwords are being checked; try again in a second")
        if not hmac.compare_digest(await self.hash(password, salt), expected):
            return False
        remember(self._known, proof, self._monotonic() + self._known_s)
        return True


class FailureLimiter:
    """Leaky buckets of failed logins."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self._empty_at_s: dict[int, float] = {}

    @contextmanager
    def attempt(self, name: str, client: str | None) -> Iterator[None]:
        """Count BadCredentials from the block as a failure of the address `client`; None: no limit.

        Raises TooManyFailures, before the block or instead of its result.
        """
        buckets: dict[int, Rate] = {}
        if client is not None:
            network = _network(client)
            buckets = {hash((network, name.lower())): PER_USER, hash(network): PER_CLIENT}
        self._check(buckets)
        try:
            yield
        except BadCredentials:
            self._check(buckets)
            for key, rate in buckets.items():
                self._empty_at_s[key] = max(self._empty_at_s.pop(key, 0.0), self._monotonic()) + rate.interval_s
            while len(self._empty_at_s) > _COUNTERS_MAX:
                del self._empty_at_s[next(iter(self._empty_at_s))]
            raise
        self._check(buckets)

    def _check(self, buckets: dict[int, Rate]) -> None:
        for key, rate in buckets.items():
            wait_s = self._empty_at_s.get(key, 0.0) - self._monotonic() - (rate.burst - 1) * rate.interval_s
            if wait_s > 0:
                raise TooManyFailures(math.ceil(wait_s))


def _network(client: str) -> str:
    """What a client can't vary: its address without the port, its IPv6 /64, or the peer that claims to forward it."""
    client = host_of(client.removeprefix("unknown, through ").partition(" ")[0])
    try:
        address = ipaddress.IPv6Address(client)
    except ValueError:
        return client
    return str(address.ipv4_mapped or address.packed[:8].hex())


def _scrypt(password: bytes, salt: bytes) -> bytes:
    """One hash takes 16 MiB and about 40 ms."""
    return hashlib.scrypt(password, salt=salt, n=1 << 14, r=8, p=1, maxmem=64 * 1024 * 1024, dklen=32)


def _clear(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")
