"""The certificate that HTTPS is served with: from the files that people have to a context that OpenSSL takes.

Problem: OpenSSL wants the server's certificate first, its issuers behind it in order, and a key that fits; it says of
anything else `[SSL] PEM lib`. What operators have are files saved by Windows editors, chains as a web page listed them, key
and certificate in one file or the two exchanged.

Idea: read the files ourselves, find the certificate to which the key belongs, put its issuers behind it, and give OpenSSL
the result. What can't work gets one line that names the file and what to do.

The encryption is `storage_node.wire.transport.TlsTransport`, which connections between nodes use. `proxy.http` imports
nothing of ours, so it is handed in from here (`https`).

Rejected: asking for a passphrase (nobody is there when a service starts, and one in the settings protects nothing).

Invariant: the key is never written to a disk. OpenSSL reads from files only, so it gets one that is in memory.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from proxy.forwarding import UNIX, host_of
from proxy.http.tls_socket import Tls
from proxy.networks import is_within, parse_networks
from ringstead_common.text import plain_utf8
from ringstead_common.tls import https_server_context
from storage_node.linux import memory_file
from storage_node.wire.transport import TlsTransport

FILE_BYTES_MAX: Final = 1024 * 1024
_BLOCK: Final = re.compile(rb"-----BEGIN ([A-Z0-9 ]+)-----\n.*?\n-----END \1-----", re.DOTALL)
_CERTIFICATE_LABELS: Final = (b"CERTIFICATE", b"X509 CERTIFICATE")


class CertificateError(ValueError):
    """The operator's: files with which HTTPS can't be served. The message names the file, and says what to do."""


@dataclass(frozen=True)
class ServerCertificate:
    """A certificate with its key, ready for use."""

    context: ssl.SSLContext
    subject: str
    """The names that it is for."""
    begins_s: float
    """Since 1970, as is `expires_s`."""
    expires_s: float

    def problem(self, now_s: float) -> str:
        """Why clients will not accept it at this time; "" if they may."""
        if now_s >= self.expires_s:
            return f"the certificate for {self.subject} expired on {utc(self.expires_s)}"
        if now_s < self.begins_s:
            return f"the certificate for {self.subject} is not valid before {utc(self.begins_s)}: is the clock right?"
        return ""


def https(certificate: ServerCertificate, plain_networks: Sequence[str]) -> Tls:
    """What an `HttpServer` needs for HTTPS. Clients in `plain_networks` may speak plain HTTP as well."""
    return https_with_context(certificate.context, plain_networks)


def https_with_context(context: ssl.SSLContext, plain_networks: Sequence[str]) -> Tls:
    """Serve TLS like `https`, with a context that holds the certificate."""
    networks = parse_networks(plain_networks)
    return Tls(
        begin=lambda connected, received: TlsTransport(connected, context, None, received),
        takes_plain=lambda client: client == UNIX or is_within(host_of(client), networks),
    )


def https_only(certificate: x509.Certificate, key: bytes) -> Tls:
    """Serve TLS like `https`, with a certificate that this process has made, and without plain HTTP."""
    return https_with_context(_context([certificate], key, Path(_subject(certificate))), ())


def load_certificate(certificate_file: Path, key_file: Path | None) -> ServerCertificate:
    """Read a certificate, its issuers and its key, which is in the same file if there is no `key_file`.

    Raises CertificateError.
    """
    blocks = _read(certificate_file)
    certificates = [_certificate(block, certificate_file) for label, block in blocks if label in _CERTIFICATE_LABELS]
    if not certificates:
        advice = (
            "it has a private key: is it the key file?" if _keys(blocks) else "it must have -----BEGIN CERTIFICATE-----"
        )
        raise CertificateError(f"{certificate_file}: there is no certificate in PEM form in it; {advice}")
    key, public_key = _key(key_file or certificate_file, blocks if key_file is None else _read(key_file))
    own = next((certificate for certificate in certificates if _public_key(certificate) == public_key), None)
    if own is None:
        raise CertificateError(
            f"{key_file or certificate_file}: the private key does not belong to the certificate for "
            f"{_subject(certificates[0])} in {certificate_file}"
        )
    return ServerCertificate(
        _context(_in_order(own, certificates), key, certificate_file),
        _subject(own),
        own.not_valid_before_utc.timestamp(),
        own.not_valid_after_utc.timestamp(),
    )


def _read(path: Path) -> list[tuple[bytes, bytes]]:
    """The PEM blocks of a file, each with its label."""
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX)
    except OSError as error:
        raise CertificateError(f"{path}: {error.strerror}") from error
    # Blanks around lines come from copying out of e-mails and YAML files.
    text = b"\n".join(line.strip() for line in plain_utf8(data).splitlines())
    return [(match[1], match[0] + b"\n") for match in _BLOCK.finditer(text)]


def _certificate(block: bytes, path: Path) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(block.replace(b" X509 ", b" "))
    except ValueError as error:
        raise CertificateError(f"{path}: a certificate in it is damaged") from error


def _keys(blocks: Sequence[tuple[bytes, bytes]]) -> list[bytes]:
    return [block for label, block in blocks if label.endswith(b"PRIVATE KEY")]


def _key(path: Path, blocks: Sequence[tuple[bytes, bytes]]) -> tuple[bytes, bytes]:
    """The private key of a file as it stands there, and its public half."""
    keys = _keys(blocks)
    if not keys:
        raise CertificateError(
            f"{path}: there is no private key in PEM form in it; tls_key_file names the file that has it"
        )
    if b"ENCRYPTED" in keys[0]:
        raise CertificateError(
            f"{path}: the private key has a passphrase; `openssl pkey -in {path.name} -out new.key` writes one without"
        )
    try:
        key = load_pem_private_key(keys[0], None)
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise CertificateError(f"{path}: the private key is damaged or of an unsupported type") from error
    return keys[0], key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def _public_key(certificate: x509.Certificate) -> bytes:
    try:
        return certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    except (ValueError, UnsupportedAlgorithm):  # an issuer's may be of any kind
        return b""


def _in_order(own: x509.Certificate, certificates: Sequence[x509.Certificate]) -> list[x509.Certificate]:
    """The server's certificate, its issuer, the issuer's issuer and so on, as far as they are there."""
    chain = [own]
    left = [certificate for certificate in certificates if certificate != own]
    while chain[-1].issuer != chain[-1].subject:
        issuer = next((other for other in left if other.subject == chain[-1].issuer), None)
        if issuer is None:
            break
        left.remove(issuer)
        chain.append(issuer)
    return chain


def _context(chain: Sequence[x509.Certificate], key: bytes, path: Path) -> ssl.SSLContext:
    """Return the context that serves this chain. `path` names it in messages. Raises CertificateError."""
    try:
        with memory_file("certificate") as file:  # it gets the private key
            file.write(b"".join(certificate.public_bytes(Encoding.PEM) for certificate in chain) + key)
            file.flush()
            return https_server_context(f"/proc/self/fd/{file.fileno()}")
    except ssl.SSLError as error:
        reason = (error.reason or str(error)).replace("_", " ").lower()
        raise CertificateError(f"{path}: OpenSSL rejects this certificate: {reason}") from error
    except OSError as error:
        raise CertificateError(f"{path}: OpenSSL can't load this certificate: {error}") from error


def _subject(certificate: x509.Certificate) -> str:
    """The names that a certificate is for, as people know them."""
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        found = [str(name.value) for name in names]
    except (x509.ExtensionNotFound, x509.DuplicateExtension, x509.UnsupportedGeneralNameType, ValueError):
        found = []
    return ", ".join(found[:3]) or certificate.subject.rfc4514_string() or "nobody"


def utc(time_s: float) -> str:
    return datetime.fromtimestamp(time_s, UTC).strftime("%Y-%m-%d %H:%M UTC")
