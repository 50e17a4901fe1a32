"""How a compute host hands a guest's connection to a proxy, and the certificates that the guest then sees.

Problem: a database's guest needs S3 over HTTPS, also in a cluster without TLS. The proxy must not take it for the host that
relays it, which may read metrics and be a trusted reverse proxy.

Idea: the host sends a greeting to the proxy's usual port, and waits for ACCEPTED. Then it only copies bytes. The proxy
speaks TLS with the guest, and serves it nothing but S3. Its certificate comes from an authority that is derived from the
cluster key, so proxies and controllers agree on it without storing anything. Each generation of that key has its own
authority. Guests trust those of all accepted keys, and proxies use the oldest of them.

Rejected: ending TLS on the host, which would have to parse HTTP and encrypt again. Recognizing the guest by its TLS server
name, which the guest chooses. A proof in the greeting: whoever sends one only loses rights.

Invariant: no byte of a guest reaches a server that has not answered ACCEPTED. An earlier release answers 400.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import TYPE_CHECKING, Final

from ringstead_common.cluster_keys import KeySet

if TYPE_CHECKING:  # most processes that import this never make a certificate
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

GREETING: Final = b"RINGSTEAD RELAY "
ACCEPTED: Final = b"RELAYING\n"
SOCKET_SUFFIX: Final = ".relay"
"""Of the Unix socket at which a proxy listens for the hosts of its machine."""
STORE_NAME: Final = "store.ringstead.internal"
_AUTHORITY: Final = "Ringstead store relay"
_VALID: Final = datetime(1970, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""Whatever a guest's clock says. The end means "never" (RFC 5280, 4.1.2.5)."""


@dataclass(frozen=True, repr=False)
class _Authority:
    """`seed` is the secret that the keys of its certificates are derived from."""

    seed: bytes
    name: str


def greeting(address: str) -> bytes:
    """Return the first bytes that the relay sends for a guest that has connected to this address."""
    return GREETING + address.encode() + b"\r\n\r\n"


def greeted_address(first: bytes) -> str:
    """The reverse of `greeting`. Empty if a connection's first bytes are something else."""
    if not first.startswith(GREETING) or not first.endswith(b"\r\n\r\n") or b"%" in first:
        return ""
    try:
        return str(ip_address(first[len(GREETING) : -4].decode()))
    except ValueError:
        return ""


def authorities_pem(keys: KeySet) -> str:
    """Return the certificates that guests trust: one for each accepted key."""
    return "".join(sorted(_authority_pem(_authority(keys, key)) for key in keys.accepted))


def _authority(keys: KeySet, key: bytes) -> _Authority:
    """Return the authority of one cluster key. Names differ, because TLS libraries look an issuer up by its name."""
    seed = hmac.digest(key, b"ringstead store relay", "sha256")
    if key == keys.first:
        return _Authority(seed, _AUTHORITY)
    suffix = hmac.digest(seed, b"name", "sha256")[:6].hex()
    return _Authority(seed, f"{_AUTHORITY} {suffix}")


def _authority_pem(authority: _Authority) -> str:
    """Return an authority's certificate. It is always the same, because Ed25519 signs without randomness."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    usage = x509.KeyUsage(False, False, False, False, False, True, False, False, False)  # only signs certificates
    builder = _builder(authority, authority.name, 1)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    certificate = builder.add_extension(usage, critical=True).sign(_key(authority.seed, authority.name), None)
    return certificate.public_bytes(Encoding.PEM).decode()


def server_certificate(keys: KeySet, address: str) -> tuple[x509.Certificate, bytes]:
    """A proxy's certificate for STORE_NAME and this address, and its private key in PEM."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

    authority = _authority(keys, keys.issuer)
    issuer = _key(authority.seed, authority.name)
    parsed = ip_address(address)
    names = [x509.DNSName(STORE_NAME), x509.IPAddress(parsed)]
    names += [x509.DNSName(address)] if parsed.version == 4 else []  # pgBackRest 2.45 compares only DNS names
    builder = _builder(authority, STORE_NAME, int(parsed) + 2)
    for extension in (
        x509.SubjectAlternativeName(names),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.public_key()),
    ):
        builder = builder.add_extension(extension, critical=False)
    key = _key(authority.seed, STORE_NAME).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    return builder.sign(issuer, None), key


def _key(seed: bytes, subject: str) -> Ed25519PrivateKey:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

    return Ed25519PrivateKey.from_private_bytes(hmac.digest(seed, subject.encode(), "sha256"))


def _builder(authority: _Authority, subject: str, serial: int) -> x509.CertificateBuilder:
    from cryptography import x509

    issuer_name, subject_name = (x509.Name.from_rfc4514_string(f"CN={each}") for each in (authority.name, subject))
    public_key = _key(authority.seed, subject).public_key()
    builder = x509.CertificateBuilder().issuer_name(issuer_name).subject_name(subject_name).public_key(public_key)
    builder = builder.serial_number(serial).not_valid_before(_VALID[0]).not_valid_after(_VALID[1])
    return builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(public_key), critical=False)
