"""The hosts' certificates: each host signs its own, and gets another when it is renewed.

A certificate belongs to a host and the value of its field `certificates`, so a renewal is only a change of that field,
which is saved and sent as an event like any other. Keys are made when first needed, on an elliptic curve because that
takes a millisecond.
"""

from __future__ import annotations

import contextlib
import datetime
import hashlib
import os
import secrets
import ssl
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from ringstead_common.tls import server_context
from scheduler.xensim.layout import SLOT
from scheduler.xensim.model.database import Row

_DAYS: Final = 3650


@dataclass(frozen=True, slots=True)
class HostCertificate:
    pem: str
    context: ssl.SSLContext

    @property
    def fingerprint(self) -> str:
        """The certificate's SHA-256, in hexadecimal."""
        return hashlib.sha256(ssl.PEM_cert_to_DER_cert(self.pem)).hexdigest()


class HostCertificates:
    """The certificates of all hosts; with a folder, they are kept there for the next start."""

    def __init__(self, folder: Path | None = None) -> None:
        self._folder = folder
        self._made: dict[tuple[str, ...], HostCertificate] = {}

    def of(self, host: Row) -> HostCertificate:
        """The certificate that a host has now. Raises OSError if the folder's files cannot be used."""
        key = (host.ref, *host["certificates"])
        if key not in self._made:
            with contextlib.ExitStack() as stack:
                folder = self._folder or Path(stack.enter_context(tempfile.TemporaryDirectory()))
                self._made[key] = _load(folder / _subfolder(host), str(host["address"]).partition(":")[0])
        return self._made[key]

    def pem(self, host: Row) -> str:
        return self.of(host).pem


def _subfolder(host: Row) -> Path:
    """The first host starts with the files at the top, which clients of a saved simulator may have pinned."""
    slot, renewals = host["other_config"].get(SLOT, "0"), host["certificates"]
    if slot == "0" and not renewals:
        return Path()
    return Path("certificates", "-".join([slot, *(ref.removeprefix("OpaqueRef:") for ref in renewals)]))


def _load(folder: Path, address: str) -> HostCertificate:
    folder.mkdir(parents=True, exist_ok=True)
    cert, key = certificate(folder, [address])
    context = server_context(cert, key)
    return HostCertificate(cert.read_text(), context)


def certificate(folder: Path, addresses: Sequence[str]) -> tuple[Path, Path]:
    """Return the files of the certificate and its key, and make them if they are not there.

    Clients verify against the certificate itself.
    """
    cert, key = folder / "xensim-cert.pem", folder / "xensim-key.pem"
    if not (cert.exists() and key.exists()):
        _make(cert, key, addresses)
    return cert, key


def _make(cert_path: Path, key_path: Path, addresses: Sequence[str]) -> None:
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric import ec
    from cryptography.x509.oid import NameOID

    key = ec.generate_private_key(ec.SECP256R1())
    # OpenSSL finds an issuer by name, so the certificates in one CA file need different names.
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"ringstead xensim {secrets.token_hex(4)}")])
    now = datetime.datetime.now(datetime.UTC)
    names: list[x509.GeneralName] = [x509.IPAddress(ip_address(address)) for address in addresses]
    cert = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(days=1))
        .not_valid_after(now + datetime.timedelta(days=_DAYS))
        .add_extension(x509.SubjectAlternativeName([*names, x509.DNSName("localhost")]), critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .sign(key, hashes.SHA256())
    )
    secret = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    descriptor = os.open(key_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.write(secret)
    cert_path.write_bytes(cert.public_bytes(serialization.Encoding.PEM))
