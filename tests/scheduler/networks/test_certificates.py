"""Certificate files as people have them, and those that HAProxy could not use."""

from __future__ import annotations

import base64
import ssl
import textwrap
from datetime import UTC, datetime
from itertools import permutations

import pytest
import trustme
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, pkcs7, pkcs12

from scheduler.networks.balancers.certificates import BadCertificate, as_pem, parse, parse_apart
from scheduler.parsing.parser_pool import open_parser_pool

ROOT = trustme.CA()
MIDDLE = ROOT.create_child_ca()
ISSUED = MIDDLE.issue_cert("www.example.test", "10.0.0.5")
KEY_PEM, LEAF, CHAIN = ISSUED.private_key_pem.bytes(), ISSUED.cert_chain_pems[0].bytes(), MIDDLE.cert_pem.bytes()
KEY = serialization.load_pem_private_key(KEY_PEM, None)
LOCKED = serialization.BestAvailableEncryption(b"sesame")
OTHER = trustme.CA().issue_cert("other.test")
PLAIN = parse(LEAF + CHAIN + KEY_PEM)


def as_pkcs12(encryption, key=KEY) -> bytes:
    leaf, middle = map(x509.load_pem_x509_certificate, (LEAF, CHAIN))
    return pkcs12.serialize_key_and_certificates(b"web", key, leaf, [middle], encryption)


def test_the_result_is_what_a_server_sends(tmp_path):
    """OpenSSL loads it, and it has the certificate before its issuer."""
    assert PLAIN.pem.startswith((LEAF + CHAIN).decode())
    assert PLAIN.domains == ("www.example.test", "10.0.0.5")
    (tmp_path / "pem").write_text(PLAIN.pem)
    ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(tmp_path / "pem")


def test_every_way_of_saving_gives_the_same():
    """Any order, repeats, the root, Windows' encodings, indentation, comments, passphrases and PKCS#12."""
    whole = (LEAF + CHAIN + KEY_PEM).decode()
    for content in (
        *map(b"".join, permutations((KEY_PEM, LEAF, CHAIN, ROOT.cert_pem.bytes()))),
        LEAF + whole.encode(),
        whole.replace("\n", "\r\n").encode("utf-8-sig"),
        whole.encode("utf-16"),
        textwrap.indent(whole, "    ").encode(),
        whole.replace("-----\n-----", "----------").encode(),
        ("Bag Attributes\n    friendlyName: München\n" + whole).encode(),
        as_pkcs12(serialization.NoEncryption()),
    ):
        assert parse(content) == PLAIN
    for form in (PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL):
        assert parse(KEY.private_bytes(Encoding.PEM, form, LOCKED) + LEAF + CHAIN, "sesame") == PLAIN
    assert parse(as_pkcs12(LOCKED), "sesame") == PLAIN


def block(label: str, der: bytes) -> bytes:
    return f"-----BEGIN {label}-----\n{base64.encodebytes(der).decode()}-----END {label}-----\n".encode()


def test_an_intermediate_is_read_in_every_form():
    """As a file of its own, and as text also after the others. So is a key in DER."""
    middle = x509.load_pem_x509_certificate(CHAIN)
    der, bag = middle.public_bytes(Encoding.DER), pkcs7.serialize_certificates([middle], Encoding.DER)
    texts = (
        *(block(label, bag) for label in ("PKCS7", "CERTIFICATE", "PKCS #7 SIGNED DATA")),
        block("TRUSTED CERTIFICATE", der + b"\x30\x00"),
        block("EC PARAMETERS", b"curve") + CHAIN,
        *(CHAIN.decode().encode(encoding) for encoding in ("utf-16", "utf-16-be")),
    )
    assert {as_pem(each) for each in (der, bag, *texts)} == {CHAIN.decode()}
    assert {parse(LEAF + KEY_PEM + each) for each in texts} == {PLAIN}
    for encryption in (serialization.NoEncryption(), LOCKED):
        key = as_pem(KEY.private_bytes(Encoding.DER, PrivateFormat.PKCS8, encryption))
        assert parse(LEAF + CHAIN + key.encode(), "sesame") == PLAIN


def test_an_intermediate_that_is_not_read_is_refused():
    """Cut off at either end or both, of an unknown kind, or binary between text."""
    der = x509.load_pem_x509_certificate(CHAIN).public_bytes(Encoding.DER)
    for part in (CHAIN[:-40], CHAIN[40:], base64.encodebytes(der), block("NEW KIND", der), der):
        for content in (LEAF + KEY_PEM + part, part + LEAF + KEY_PEM):
            with pytest.raises(BadCertificate):
                parse(content)
    for file in (b"", b"<html>404</html>", der[:-1], der * 2, as_pkcs12(LOCKED)):
        with pytest.raises(BadCertificate, match="no certificate or private key"):
            as_pem(file)


def weak() -> bytes:
    key, name = rsa.generate_private_key(65537, 1024), x509.Name.from_rfc4514_string("CN=old")
    dates = datetime(2020, 1, 1, tzinfo=UTC), datetime(2090, 1, 1, tzinfo=UTC)
    signed = x509.CertificateBuilder(name, name, key.public_key(), 1, *dates).sign(key, hashes.SHA256())
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, serialization.NoEncryption())
    return signed.public_bytes(Encoding.PEM) + key_pem


def test_unusable_files_are_refused_with_the_reason():
    """The reason never quotes the key."""
    locked = KEY.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, LOCKED) + LEAF
    for content, passphrase, reason in (
        (b"", "", "neither PEM nor PKCS#12"),
        (LEAF, "", "one private key with the certificate, and there are 0"),
        (LEAF + KEY_PEM + OTHER.private_key_pem.bytes(), "", "there are 2"),
        (KEY_PEM, "", "certificates with the key, and there are 0"),
        (LEAF + OTHER.private_key_pem.bytes(), "", "does not belong"),
        (KEY_PEM + LEAF + OTHER.cert_chain_pems[0].bytes(), "", "is not in the certificate's chain"),
        (KEY_PEM + LEAF[:100] + LEAF[140:], "", "damaged"),
        (KEY_PEM[:50] + KEY_PEM[70:] + LEAF, "", "private key is damaged"),
        (locked, "", "give its passphrase"),
        (locked, "wrong", "passphrase is wrong"),
        (as_pkcs12(LOCKED), "wrong", "missing or wrong"),
        (as_pkcs12(serialization.NoEncryption(), None), "", "no private key"),
        (weak(), "", "2048 bits or more"),
    ):
        with pytest.raises(BadCertificate, match=reason) as refused:
            parse(content, passphrase)
        assert KEY_PEM.splitlines()[1].decode() not in str(refused.value)


@pytest.mark.cluster
async def test_a_file_that_is_costly_to_decrypt_is_given_up():
    """It claims two billion rounds of key derivation. Other files give what `parse` gives."""
    assert await parse_apart(as_pkcs12(LOCKED), "sesame") == PLAIN
    with pytest.raises(BadCertificate, match="at most 64 KiB"):
        await parse_apart(bytes(70_000), "")
    usual = as_pkcs12(serialization.NoEncryption())
    assert usual.endswith(b"\x02\x02\x08\x00")  # the MAC's 2,048 rounds; two bytes of its salt make room for more
    salt_bytes = 8 if usual[-14:-12] == b"\x04\x08" else 16
    costly = usual[: -salt_bytes - 5] + bytes([salt_bytes - 2]) + bytes(salt_bytes - 2) + b"\x02\x04\x7f\xff\xff\xff"
    async with open_parser_pool():
        with pytest.raises(BadCertificate, match="reasonable effort"):
            await parse_apart(costly, "", cpu_s_max=1)
