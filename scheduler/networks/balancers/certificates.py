"""A TLS certificate with its key and chain, from the files that people have.

Problem: the file itself says how much work its decryption takes, so a project could stall the controller with one.

Idea: `parse` runs in a worker process, with a limit on CPU time and memory. What it returns is encoded anew, so none of
the user's text reaches HAProxy.

Invariant: no certificate is dropped in silence, for clients reject an incomplete chain.
"""

from __future__ import annotations

import base64
import re
import warnings
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from ringstead_common.control_characters import remove_unprintable
from scheduler.errors import ErrorKind, ServiceError

if TYPE_CHECKING:  # commands import this module, and cryptography takes long to load
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

FILE_BYTES_MAX: Final = 64 << 10
CHAIN_MAX: Final = 10
CPU_S_MAX: Final = 10
RSA_BITS_MIN: Final = 2048
"""With a shorter key, Debian's OpenSSL would keep HAProxy from starting."""
_CURVES: Final = ("secp256r1", "secp384r1", "secp521r1")
_BLOCK: Final = re.compile(r"-----BEGIN ([A-Z0-9# ]+)-----((?:(?!-----BEGIN ).)*?)-----END \1-----", re.DOTALL)
_CERTIFICATE_LABELS: Final = (
    "CERTIFICATE",
    "X509 CERTIFICATE",
    "TRUSTED CERTIFICATE",
    "PKCS7",
    "CMS",
    "PKCS #7 SIGNED DATA",
)
_UNNEEDED_LABELS: Final = ("PARAMETERS", "CERTIFICATE REQUEST", "PUBLIC KEY", "X509 CRL")
_REMAINS: Final = re.compile(r"--(?:BEGIN|END)|(?:^|\s)MI[A-Za-z0-9+/]{58}")
"""Of a block that has lost one end, or both."""
_DER: Final = re.compile(rb"\x30(?:\x82..|\x80)(?:\x30\x82|\x06\x09)", re.DOTALL)
"""The beginning of a certificate or of PKCS#7."""


class BadCertificate(Exception):
    """The caller's: the file is no usable certificate. The message never quotes it."""


@dataclass(frozen=True, slots=True)
class Bundle:
    """`pem` has the certificate, its chain in order, and the key without a passphrase."""

    pem: str = field(repr=False)
    domains: tuple[str, ...]
    issuer: str
    fingerprint: str
    expires_s: float


async def parse_apart(data: bytes, passphrase: str, cpu_s_max: int = CPU_S_MAX, *, project: str = "") -> Bundle:
    """Call `parse` in a worker process, in the project's turn. Raises BadCertificate, ServiceError."""
    from scheduler.parsing.parser_pool import run_parser

    if len(data) > FILE_BYTES_MAX:
        raise BadCertificate(f"a certificate with its key and chain has at most {FILE_BYTES_MAX >> 10} KiB")
    try:
        return await run_parser(parse, data, passphrase, project=project, what="the certificate", cpu_s_max=cpu_s_max)
    except ServiceError as error:
        if error.kind is not ErrorKind.INVALID:
            raise
    raise BadCertificate("the file can't be read with reasonable effort; convert it to PEM without a passphrase")


def parse(data: bytes, passphrase: str = "") -> Bundle:
    """What `as_pem` reads, in any order, or PKCS#12. Raises BadCertificate."""
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import hashes, serialization

    try:
        is_pem = "-----BEGIN " in _text_of(data) or _DER.match(data)
        key, certificates = _from_pem(as_pem(data), passphrase) if is_pem else _from_pkcs12(data, passphrase)
        chain = _chain(key, certificates)
        for each in chain:
            _check_strength(each)
        domains = _domains(chain[0])
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension):
        raise BadCertificate("a certificate in the file is damaged or of an unknown kind") from None
    encoding = serialization.Encoding.PEM
    pem = b"".join(each.public_bytes(encoding) for each in chain)
    pem += key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    fingerprint, expires = chain[0].fingerprint(hashes.SHA256()).hex(), chain[0].not_valid_after_utc
    return Bundle(pem.decode(), domains, _shown(chain[0].issuer.rfc4514_string()), fingerprint, expires.timestamp())


def as_pem(data: bytes) -> str:
    """The certificates and private keys of one file in PEM, DER or PKCS#7. Decrypts nothing. Raises BadCertificate."""
    text = _text_of(data)
    if "-----BEGIN " not in text:
        if pem := _certificates_in(data, is_whole=True) or _key_in(data):
            return pem
        raise BadCertificate("it is no certificate or private key in PEM, DER or PKCS#7; give a PKCS#12 file alone")
    if _DER.search(data):
        raise BadCertificate("the file mixes PEM with binary DER; convert that part with `openssl x509 -inform der`")
    if _REMAINS.search(_BLOCK.sub("\n", text)):
        raise BadCertificate("a PEM block is cut off, or lacks its BEGIN or END line; copy it again")
    blocks = []
    for block in _BLOCK.finditer(text):
        if block[1].endswith("PRIVATE KEY"):
            blocks.append(block[0] + "\n")
        elif block[1] in _CERTIFICATE_LABELS:
            blocks.append(_certificates_in(_decoded(block[2]), is_whole=block[1] != "TRUSTED CERTIFICATE"))
        elif not block[1].endswith(_UNNEEDED_LABELS):
            raise BadCertificate(f"a PEM block of the kind {block[1][:40]} can't be read; leave it out")
    if not all(blocks):
        raise BadCertificate("a certificate in the file is damaged or of an unknown kind")
    return "".join(blocks)


def _text_of(data: bytes) -> str:
    """Return a file's PEM text with stripped lines.

    PEM is ASCII, so UTF-16 only adds zeros, also in part of a file. Pasted text is often indented.
    """
    return "\n".join(line.strip() for line in data.replace(b"\0", b"").decode("ascii", "ignore").splitlines())


def _decoded(body: str) -> bytes:
    try:
        return base64.b64decode("".join(body.split()), validate=True)
    except ValueError:
        return b""


def _certificates_in(der: bytes, *, is_whole: bool) -> str:
    """Convert DER to PEM certificates.

    The result is empty if it is neither a certificate nor PKCS#7, which Windows labels as a certificate too.
    """
    from cryptography import x509
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs7

    if der.startswith(b"\x30\x82"):
        end = 4 + int.from_bytes(der[2:4])
        if is_whole and der[end:].strip():
            return ""
        der = der[:end]  # a line end may follow, or OpenSSL's settings of trust
    with suppress(ValueError, x509.InvalidVersion):
        return x509.load_der_x509_certificate(der).public_bytes(Encoding.PEM).decode()
    with warnings.catch_warnings(action="ignore"), suppress(ValueError, UnsupportedAlgorithm):  # it warns of BER
        return "".join(each.public_bytes(Encoding.PEM).decode() for each in pkcs7.load_der_pkcs7_certificates(der))
    return ""


def _key_in(der: bytes) -> str:
    """Convert DER to a PEM private key. The result is empty if it is no private key."""
    from cryptography.exceptions import UnsupportedAlgorithm
    from cryptography.hazmat.primitives import serialization

    try:
        key = serialization.load_der_private_key(der, None)
    except TypeError:
        label = "ENCRYPTED PRIVATE KEY"
        return f"-----BEGIN {label}-----\n{base64.encodebytes(der).decode()}-----END {label}-----\n"
    except (ValueError, UnsupportedAlgorithm):
        return ""
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return key.private_bytes(*form).decode()


def _from_pem(text: str, passphrase: str) -> tuple[PrivateKeyTypes, list[x509.Certificate]]:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    blocks = [(match[1], match[0].encode()) for match in _BLOCK.finditer(text)]
    keys = {block for label, block in blocks if label.endswith("PRIVATE KEY")}
    if len(keys) != 1:
        raise BadCertificate(f"there must be one private key with the certificate, and there are {len(keys)}")
    [block] = keys
    is_encrypted = b"ENCRYPTED" in block
    if is_encrypted and not passphrase:
        raise BadCertificate("the private key is encrypted; give its passphrase")
    try:
        key = load_pem_private_key(block, passphrase.encode() if is_encrypted else None)
    except ValueError:
        raise BadCertificate("the passphrase is wrong" if is_encrypted else "the private key is damaged") from None
    return key, [x509.load_pem_x509_certificate(block) for label, block in blocks if label == "CERTIFICATE"]


def _from_pkcs12(data: bytes, passphrase: str) -> tuple[PrivateKeyTypes, list[x509.Certificate]]:
    from cryptography.hazmat.primitives.serialization.pkcs12 import load_key_and_certificates

    try:
        key, first, others = load_key_and_certificates(data, passphrase.encode() or None)
    except ValueError:
        raise BadCertificate("the file is neither PEM nor PKCS#12, or its passphrase is missing or wrong") from None
    if key is None:
        raise BadCertificate("the PKCS#12 file has no private key")
    return key, [first, *others] if first else others


def _chain(key: PrivateKeyTypes, certificates: list[x509.Certificate]) -> list[x509.Certificate]:
    """The key's certificate, then each one's issuer. A root is left out, because clients have their own."""
    rest = list(dict.fromkeys(certificates))
    if not 1 <= len(rest) <= CHAIN_MAX:
        raise BadCertificate(f"there must be 1 to {CHAIN_MAX} certificates with the key, and there are {len(rest)}")
    chain: list[x509.Certificate] = []
    following = next((each for each in rest if each.public_key() == key.public_key()), None)
    if following is None:
        raise BadCertificate("the private key does not belong to the certificate")
    while following is not None:
        chain.append(following)
        rest.remove(following)
        following = next((each for each in rest if _has_signed(each, chain[-1])), None)
    if strays := [each for each in rest if not any(_has_signed(each, link) for link in chain)]:
        raise BadCertificate(f"{_shown(strays[0].subject.rfc4514_string())} is not in the certificate's chain")
    return [chain[0], *(each for each in chain[1:] if each.issuer != each.subject)]


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    from cryptography.exceptions import InvalidSignature

    try:
        certificate.verify_directly_issued_by(issuer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _check_strength(certificate: x509.Certificate) -> None:
    from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

    key, digest = certificate.public_key(), certificate.signature_hash_algorithm
    if not (
        (isinstance(key, rsa.RSAPublicKey) and key.key_size >= RSA_BITS_MIN)
        or (isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in _CURVES)
        or isinstance(key, ed25519.Ed25519PublicKey)
    ):
        raise BadCertificate(f"keys must be RSA of {RSA_BITS_MIN} bits or more, P-256, P-384, P-521 or Ed25519")
    if digest is not None and digest.name in ("md5", "sha1"):
        raise BadCertificate(f"a certificate is signed with {digest.name.upper()}; have it issued with SHA-256")


def _domains(certificate: x509.Certificate) -> tuple[str, ...]:
    from cryptography import x509

    names = [
        name.value
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for name in extension.value
        if isinstance(name, x509.DNSName | x509.IPAddress)
    ]
    common = [each.value for each in certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)]
    return tuple(_shown(str(each)) for each in names or common)


def _shown(text: str) -> str:
    return remove_unprintable(text)[:255]
