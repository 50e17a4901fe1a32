"""Key pairs of Nova's type x509: a client certificate, with which Windows guests accept WinRM logins.

Such a key pair also has the certificate's key in OpenSSH's form, so it works wherever any other key pair does.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Final

from scheduler.errors import RequestError

CERTIFICATE_BYTES_MAX: Final = 16 << 10
VALID_DAYS: Final = 3650
_USER_PRINCIPAL_NAME: Final = "1.3.6.1.4.1.311.20.2.3"
_UTF8_STRING: Final = 0x0C


def ssh_key_of(pem: str) -> str:
    """The certificate's public key as a line for `authorized_keys`. RequestError."""
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

    if len(pem) > CERTIFICATE_BYTES_MAX or "PRIVATE KEY" in pem or not pem.isascii() or "\0" in pem:
        raise RequestError(f"give only the certificate, in PEM form and of at most {CERTIFICATE_BYTES_MAX >> 10} KiB")
    try:
        key = x509.load_pem_x509_certificate(pem.encode()).public_key()
        return key.public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion):
        raise RequestError("this is not an X.509 certificate in PEM form with an RSA, ECDSA or Ed25519 key") from None


def der_of(pem: str) -> bytes:
    """A certificate that `ssh_key_of` has accepted, in the form that its fingerprint is taken from."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import Encoding

    return x509.load_pem_x509_certificate(pem.encode()).public_bytes(Encoding.DER)


def generate(user: str, now_s: float) -> tuple[str, str]:
    """A self-signed certificate and its private key, both in PEM form. It can take a second.

    WinRM maps a certificate to an account by its user principal name, here `user@localhost`.
    """
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization
    from cryptography.hazmat.primitives.asymmetric.rsa import generate_private_key
    from cryptography.x509.oid import ExtendedKeyUsageOID

    short = user.encode()[:64].decode(errors="ignore")  # the limit of a common name
    key, start = generate_private_key(65537, 3072), datetime.fromtimestamp(now_s, UTC) - timedelta(days=1)
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, short)])
    principal = f"{short}@localhost".encode()
    other = x509.OtherName(
        x509.ObjectIdentifier(_USER_PRINCIPAL_NAME), bytes((_UTF8_STRING, len(principal))) + principal
    )
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(start + timedelta(days=VALID_DAYS))
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False)
        .add_extension(x509.SubjectAlternativeName([other]), critical=False)
        .sign(key, hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return certificate.public_bytes(pem).decode(), private.decode()
