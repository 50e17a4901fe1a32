"""How a pool is reached and trusted over time: what its hosts have said of each other, and a change of its login.

Problem: an operator gives one address and one fingerprint, but any host may become the master, and hosts renew their
certificates. A controller that restarts must still find and recognize them.

Idea: the driver learns `KnownHosts` from the pool, and the controller stores them and hands them back.

Invariant: a fingerprint in `KnownHosts` was reported over a connection to a host that was trusted at that time.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from typing import Final, Protocol, cast

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Hypervisor

OPENSSL_COMMAND: Final = "openssl x509 -in /etc/xensource/xapi-ssl.pem -noout -fingerprint -sha256"
FINGERPRINT: Final = re.compile(r"[0-9a-f]{64}")
_LABEL: Final = re.compile(r"(?:[a-z0-9-]*fingerprint=|sha256:)?", re.IGNORECASE)
_OTHER_DIGESTS: Final = {32: "an MD5", 40: "a SHA-1", 96: "a SHA-384", 128: "a SHA-512"}


def without_label(fingerprint: str) -> str:
    """A fingerprint as it was given, less white space and the `sha256 Fingerprint=` that openssl prints before it."""
    return _LABEL.sub("", "".join(fingerprint.split()), count=1)


def parse_fingerprint(text: str) -> str:
    """A certificate's SHA-256 as 64 hexadecimal digits in lower case. Raises ValueError."""
    digits = without_label(text).replace(":", "").lower()
    if FINGERPRINT.fullmatch(digits):
        return digits
    if re.fullmatch(r"[0-9a-f]+", digits) and len(digits) in _OTHER_DIGESTS:
        what = f"is {_OTHER_DIGESTS[len(digits)]} fingerprint, not SHA-256"
    else:
        what = "is not a SHA-256 fingerprint (64 hexadecimal digits)"
    raise ValueError(f"{short(text.strip(), 120)!r} {what}; on the host, run `{OPENSSL_COMMAND}`")


@dataclass(frozen=True, slots=True, order=True)
class KnownHost:
    uuid: str
    address: str
    fingerprint: str = ""
    """The fingerprint of its certificate; empty where that is not known."""


@dataclass(frozen=True, slots=True)
class KnownHosts:
    pool: str = ""
    """The pool's uuid; empty before it has answered."""
    hosts: tuple[KnownHost, ...] = ()
    retired: tuple[str, ...] = ()
    """Fingerprints that the operator gave, and that the pool has since replaced or lost with their host."""

    def trusted(self, given: Iterable[str] = ()) -> frozenset[str]:
        """The fingerprints to accept now, where the operator has `given` some."""
        return frozenset(given).difference(self.retired) | {host.fingerprint for host in self.hosts if host.fingerprint}

    def updated(self, pool: str, hosts: Iterable[KnownHost], given: Collection[str]) -> KnownHosts:
        """Return a copy that lists the hosts that the pool has now.

        A host that comes without a fingerprint keeps its last one.
        """
        last = {host.uuid: host.fingerprint for host in self.hosts}
        now = sorted(replace(host, fingerprint=host.fingerprint or last.get(host.uuid, "")) for host in hosts)
        gone = {*self.retired, *last.values()} - {host.fingerprint for host in now}
        return KnownHosts(pool, tuple(now), tuple(sorted(gone.intersection(given))))

    def without_trust(self) -> KnownHosts:
        return KnownHosts(self.pool, tuple(replace(host, fingerprint="") for host in self.hosts))

    def without_addresses(self) -> KnownHosts:
        return replace(self, hosts=tuple(replace(host, address="") for host in self.hosts))


class AccessVerbs(Protocol):
    """The login and trust of a driver."""

    @property
    def known(self) -> KnownHosts: ...

    def remember(self, known: KnownHosts) -> None:
        """Use what was learned earlier, or by another controller."""
        ...

    def switch_to(self, other: AccessVerbs) -> None:
        """Go on with the address, login and trust of another, unused driver of this pool. Work under way continues."""
        ...


def access_verbs(hypervisor: Hypervisor) -> AccessVerbs | None:
    return cast("AccessVerbs | None", getattr(hypervisor, "access", None))
