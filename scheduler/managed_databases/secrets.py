"""An instance's secrets, sealed under the cluster key: its TLS keys, and its first users until the guest has them.

Problem: clients must keep trusting an instance when its names change, and a certificate that is stolen from one guest
must pass for no other.

Idea: each instance is its own certificate authority. New names get a new certificate and key from the same authority.

Invariants:
- The guest never gets the authority's key.
- All certificates are valid from 2020 to 2099, whenever they are made.
- Secrets are sealed with their instance's id, so they open for no other.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from ipaddress import ip_address
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from sqlalchemy import Connection

from scheduler.managed_databases.guest_protocol import Add
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseSecretsRecord
from scheduler.records.mapping.json_fields import converter
from scheduler.records.secrets import PoolSecrets

VALID_FROM: Final = datetime(2020, 1, 1, tzinfo=UTC)
VALID_UNTIL: Final = datetime(2099, 12, 31, tzinfo=UTC)
"""Neither a wrong clock nor an expiry may lock clients out."""
_PEM: Final = serialization.Encoding.PEM


@dataclass(frozen=True)
class InstanceSecrets:
    """The secrets of one instance. All keys and certificates are PEM.

    `first` are the databases and users that it starts with. `certificate` is the server's, for these `names`.
    `key_mark` names the cluster key under which the authority was made.
    """

    authority_key: str = field(repr=False)
    first: Add | None = None
    names: tuple[str, ...] = ()
    certificate: str = ""
    private_key: str = field(default="", repr=False)
    key_mark: str = ""


def seal(connection: Connection, secrets: PoolSecrets, instance_id: str, value: InstanceSecrets) -> None:
    """Encrypt an instance's secrets, and store them in place of the earlier ones."""
    fields = converter().unstructure(value)
    if not value.key_mark:
        del fields["key_mark"]
    sealed = secrets.seal_json(f"secret of database {instance_id}", fields)
    if not store.change(connection, DatabaseSecretsRecord, instance_id, sealed=sealed):
        store.add(connection, DatabaseSecretsRecord(instance_id, sealed))


def unseal(connection: Connection, secrets: PoolSecrets, instance_id: str) -> InstanceSecrets:
    """Read and decrypt an instance's secrets. Raises SecretUnreadable."""
    sealed = store.get(connection, DatabaseSecretsRecord, instance_id).sealed
    fields = secrets.open_json(f"secret of database {instance_id}", sealed)
    return converter().structure(fields, InstanceSecrets)


def new_authority(instance_id: str) -> tuple[str, str]:
    """Create an instance's certificate authority, and return its certificate and its key as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    usage = x509.KeyUsage(
        digital_signature=False,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=True,
        crl_sign=True,
        encipher_only=False,
        decipher_only=False,
    )
    builder = _builder(instance_id, _authority_name(instance_id), key, key)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(usage, critical=True)
    return _signed(builder, key), _key_text(key)


def with_certificate(value: InstanceSecrets, instance_id: str, host_name: str, *addresses: str) -> InstanceSecrets:
    """Return the secrets with a server certificate for this host name and these addresses. One that fits is kept."""
    short_name = host_name.partition(".")[0]
    names = (host_name, short_name, *addresses)
    if names == value.names:
        return value
    signer = serialization.load_pem_private_key(value.authority_key.encode(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    key = ec.generate_private_key(ec.SECP256R1())
    # Before version 15, libpq looks for an address among the DNS names.
    alternatives: list[x509.GeneralName] = [x509.DNSName(name) for name in names]
    alternatives += [x509.IPAddress(ip_address(address)) for address in addresses]
    builder = _builder(instance_id, short_name, key, signer)
    builder = builder.add_extension(x509.SubjectAlternativeName(alternatives), critical=False)
    builder = builder.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
    return replace(value, names=names, certificate=_signed(builder, signer), private_key=_key_text(key))


def _authority_name(instance_id: str) -> str:
    return f"Ringstead database {instance_id}"


def _common_name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _builder(
    instance_id: str, subject: str, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    """Begin a certificate for `subject` and its `key`, which the instance's authority will sign with `signer`."""
    builder = x509.CertificateBuilder(
        issuer_name=_common_name(_authority_name(instance_id)),
        subject_name=_common_name(subject),
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=VALID_FROM,
        not_valid_after=VALID_UNTIL,
    )
    subject_key = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    authority_key = x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key())
    return builder.add_extension(subject_key, critical=False).add_extension(authority_key, critical=False)


def _signed(builder: x509.CertificateBuilder, signer: ec.EllipticCurvePrivateKey) -> str:
    """Sign a certificate, and return it as PEM."""
    return builder.sign(signer, hashes.SHA256()).public_bytes(_PEM).decode()


def _key_text(key: ec.EllipticCurvePrivateKey) -> str:
    """Return a private key as unencrypted PEM."""
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
