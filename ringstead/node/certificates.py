"""The cluster's certificate authority, and the certificates that each node issues to itself.

Problem: TLS must work without anybody running a CA, and after any machine is lost.

Idea: the CA's private key is derived from the cluster key. Every node has that key and can read all data with it, so
nothing is gained by hiding the CA from a node. There is nothing more to distribute or back up, and a rotation replaces the
CA.

A node has three certificates. Its identity has a random key, and other nodes accept it by their list. A second one has a
derived key, for installers and for nodes that have no list yet. Neither expires: a wrong clock must not split the cluster.
The one for clients has a random key and a lifetime that browsers accept.

That one is dated only by a time on which a majority of the machines agree. A node starts before it knows that time, so at
its start it keeps the dates that it has. Only the very first certificate is dated by the node's own clock. `is_due` then
finds one that is old, or that a wrong clock has dated.

Rejected: a CA on the first node (lost with it); self-signed certificates (clients would have to trust each node).
"""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import ssl
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ringstead.settings.cluster_key import load_key_generations, write_private
from ringstead.settings.wire_tls import TlsFiles
from ringstead_common.tls import server_context

PIN_BYTES: Final = 20
HTTPS_LIFE: Final = timedelta(days=395)
RENEW_AFTER: Final = timedelta(days=30)
_BACKDATED: Final = timedelta(days=1)
"""A margin for clients whose clocks are behind."""
_AHEAD_MAX: Final = timedelta(hours=1)
_ALWAYS: Final = (datetime(1970, 1, 2, tzinfo=UTC), datetime(2200, 1, 1, tzinfo=UTC))


class Authority:
    """The CA of the cluster with this key."""

    def __init__(self, cluster_key: bytes) -> None:
        self._cluster_key = cluster_key
        self._key = self._derive("authority")
        self._name = _name(f"Ringstead cluster {_pin(self._key.public_key()).hex()[:12]}")

    def certificate(self) -> str:
        """The CA certificate in PEM. Those of different nodes differ in serial number and signature only."""
        return self._sign(self._builder(self._name, self._key.public_key(), _ALWAYS, authority=True))

    def for_node(self, address: str, further: Iterable[str] = ()) -> str:
        """Certificate and private key in PEM, for connections from other nodes to `address` and to `further` addresses."""
        return self._issue(self._derive(f"node {address}"), [address, *further], _ALWAYS)

    def pin(self, address: str) -> bytes:
        return _pin(self._derive(f"node {address}").public_key())

    def for_member(self, public_key_der: bytes, names: Iterable[str]) -> str:
        """Return the certificate in PEM for a node's own key, as client and as server. Raises ValueError."""
        key = check_public_key(public_key_der)
        builder = self._builder(_name(f"Ringstead node {_pin(key).hex()[:12]}"), key, _ALWAYS, authority=False)
        return self._sign(_with_uses(builder, names, ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH))

    def for_clients(self, names: Iterable[str], now: datetime) -> str:
        """Certificate and private key in PEM, for HTTPS."""
        return self._issue(ec.generate_private_key(ec.SECP256R1()), names, (now - _BACKDATED, now + HTTPS_LIFE))

    def _derive(self, purpose: str) -> ec.EllipticCurvePrivateKey:
        digest = hmac.digest(self._cluster_key, f"ringstead tls {purpose}".encode(), "sha256")
        return ec.derive_private_key((int.from_bytes(digest) >> 1) + 1, ec.SECP256R1())  # below the curve's order

    def _issue(self, key: ec.EllipticCurvePrivateKey, names: Iterable[str], valid: tuple[datetime, datetime]) -> str:
        """Return a server certificate for these names and this key, followed by the private key, in PEM."""
        builder = self._builder(_name("Ringstead node"), key.public_key(), valid, authority=False)
        return self._sign(_with_uses(builder, names, ExtendedKeyUsageOID.SERVER_AUTH)) + _private_pem(key)

    def _builder(
        self, subject: x509.Name, key: ec.EllipticCurvePublicKey, valid: tuple[datetime, datetime], *, authority: bool
    ) -> x509.CertificateBuilder:
        """Begin a certificate that this authority issues, with the extensions that strict verification requires."""
        usage = x509.KeyUsage(
            digital_signature=True,
            key_cert_sign=authority,
            crl_sign=authority,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            encipher_only=False,
            decipher_only=False,
        )
        return (
            x509.CertificateBuilder()
            .issuer_name(self._name)
            .subject_name(subject)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(valid[0])
            .not_valid_after(valid[1])
            .add_extension(x509.BasicConstraints(ca=authority, path_length=0 if authority else None), critical=True)
            .add_extension(usage, critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )

    def _sign(self, builder: x509.CertificateBuilder) -> str:
        return builder.sign(self._key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM).decode()


def issue_all(files: TlsFiles, address: str, names: Iterable[str], now: datetime, further: Iterable[str] = ()) -> None:
    """Write a node's certificates anew. Clients may use `names`, and other nodes `further`. Raises ConfigError, OSError."""
    accepted = [Authority(each.key) for each in load_key_generations(files.key_file).accepted]
    authority = accepted[0]  # the oldest, which all clients trust already
    files.folder.mkdir(exist_ok=True)
    write_private(files.authority, "".join(each.certificate() for each in accepted))
    files.authority.chmod(0o644)
    write_private(files.https, authority.for_clients([address, *names], now))
    write_private(files.node, authority.for_node(address, further))


def new_key_pair() -> tuple[bytes, str]:
    """Return a new random key for a node: the public half in DER, and the private one in PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    public = key.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return public, _private_pem(key)


def check_public_key(der: bytes) -> ec.EllipticCurvePublicKey:
    """Return the public half of a `new_key_pair`. Raises ValueError if it is something else."""
    with suppress(UnsupportedAlgorithm):
        key = serialization.load_der_public_key(der)
        if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP256R1):
            return key
    raise ValueError("a node's key must be one of P-256")


def new_identity(authority: Authority, names: Iterable[str]) -> str:
    """Return the content of a new `TlsFiles.identity`."""
    public, private = new_key_pair()
    return authority.for_member(public, names) + private


def is_identity_for(path: Path, names: Iterable[str]) -> bool:
    """Return whether the file has a certificate for these names, and its key. Raises OSError if it can't be read."""
    try:
        certificate = x509.load_pem_x509_certificate(path.read_bytes())
        server_context(path)
    except (FileNotFoundError, ssl.SSLError, ValueError):
        return False
    has = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return all(_general_name(name) in has for name in names)


def fingerprint(certificate_pem: str) -> str:
    """Return the hash of a certificate's public key, as operators compare it. Raises ValueError."""
    return _pin(x509.load_pem_x509_certificate(certificate_pem.encode()).public_key()).hex()


def issue_date(files: TlsFiles) -> datetime | None:
    """The date of the node's certificate for clients; None if it has none that can be read."""
    try:
        return x509.load_pem_x509_certificate(files.https.read_bytes()).not_valid_before_utc + _BACKDATED
    except (OSError, ValueError):
        return None


def is_due(issued: datetime | None, now: datetime) -> bool:
    """Whether a certificate of that date is to be replaced: it is missing, old, or dated in the future."""
    return issued is None or not now - RENEW_AFTER < issued < now + _AHEAD_MAX


def pin_of(certificate_der: bytes) -> bytes:
    """The hash of a certificate's public key."""
    return _pin(x509.load_der_x509_certificate(certificate_der).public_key())


def _pin(key: CertificatePublicKeyTypes) -> bytes:
    encoded = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(encoded).digest()[:PIN_BYTES]


def _private_pem(key: ec.EllipticCurvePrivateKey) -> str:
    encoding, layout = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    return key.private_bytes(encoding, layout, serialization.NoEncryption()).decode()


def _with_uses(
    builder: x509.CertificateBuilder, names: Iterable[str], *uses: x509.ObjectIdentifier
) -> x509.CertificateBuilder:
    alternative_names = x509.SubjectAlternativeName(map(_general_name, dict.fromkeys(names)))
    builder = builder.add_extension(alternative_names, critical=False)
    return builder.add_extension(x509.ExtendedKeyUsage(uses), critical=False)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)
