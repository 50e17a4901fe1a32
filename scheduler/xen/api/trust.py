"""Which certificates the hosts of one pool may show: those that its settings name, and those that its master reported.

A fingerprint holds at any address of the pool. Tying it to one would protect nothing, since each host may become the master
and get the password, and it would refuse a host that the operator names by DNS and the pool by IP address.

OpenSSL cannot accept "signed by this authority, or one of these" in one handshake. So where an authority fails and
fingerprints are known, a second connection is made and its certificate compared.
"""

from __future__ import annotations

import hashlib
import ssl

from ringstead_common.tls import unchecked_context
from scheduler.drivers.access import KnownHosts
from scheduler.xen.api.errors import CertificateRefused
from scheduler.xen.api.settings import Address, PoolSettings


class Trust:
    """The trust in one pool. Any thread may read it: `known` is replaced whole."""

    def __init__(self, settings: PoolSettings, context: ssl.SSLContext) -> None:
        self.settings = settings
        self.context = context
        self.known = KnownHosts()
        self._unchecked = unchecked_context()

    @property
    def is_verifying(self) -> bool:
        """Whether the pool's answers come from verified hosts, so that fingerprints may be learned from them."""
        return self.settings.verify and all(address.scheme == "https" for address in self.settings.addresses)

    def check_scheme(self, address: Address) -> None:
        """Raise CertificateRefused for plain HTTP in a pool that is verified."""
        if self.is_verifying and address.scheme != "https":
            raise CertificateRefused(f"pool {self.settings.name}: {address} has no certificate to verify")

    def fallback(self, address: Address, error: ssl.SSLCertVerificationError) -> ssl.SSLContext:
        """The context for a second try after no authority vouched for a host. Raises CertificateRefused."""
        if self.known.trusted():
            return self._unchecked
        raise CertificateRefused(
            f"pool {self.settings.name}: the certificate of {address} is not trusted ({error.verify_message}); give its"
            f" authority with --ca-file, or its SHA-256 with --fingerprint"
        ) from None

    def check(self, address: Address, context: ssl.SSLContext, certificate: bytes | None) -> None:
        """Raise CertificateRefused if the certificate must be pinned and its fingerprint is unknown.

        Call it after a handshake with `context`, and before anything is sent.
        """
        settings = self.settings
        if not settings.verify or not (settings.fingerprints or context.verify_mode == ssl.CERT_NONE):
            return
        found = hashlib.sha256(certificate or b"").hexdigest()
        if found not in self.known.trusted(settings.fingerprints):
            command = f"ringstead pool set {settings.name} --fingerprint" if self.known.pool else "--fingerprint"
            raise CertificateRefused(
                f"pool {settings.name}: the certificate of {address} has the unknown fingerprint {found}; compare it with"
                f" the host's own, and give it with `{command}`. If this host is not the master, give the master's too"
            )
