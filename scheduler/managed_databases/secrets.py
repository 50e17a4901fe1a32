"""An instance's secrets, sealed under the cluster key: its TLS keys, and its first users until the guest has them.

Each instance is its own certificate authority. So clients keep trusting it when its names change, and a certificate that
is stolen from one guest passes for no other. The guest never gets the authority's key.
"""

from __future__ import annotations

from collections.abc import Sequence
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

VALID_FROM, VALID_UNTIL = datetime(2020, 1, 1, tzinfo=UTC), datetime(2099, 12, 31, tzinfo=UTC)
"""Neither a wrong clock nor an expiry may lock clients out."""
_PEM: Final = serialization.Encoding.PEM


@dataclass(frozen=True)
class InstanceSecrets:
    """`certificate` is the server's, for these `names`. All keys and certificates are PEM."""

    authority_key: str = field(repr=False)
    first: Add | None = None
    names: tuple[str, ...] = ()
    certificate: str = ""
    private_key: str = field(default="", repr=False)


def seal(connection: Connection, secrets: PoolSecrets, instance_id: str, value: InstanceSecrets) -> None:
    sealed = secrets.seal_json(f"secret of database {instance_id}", converter().unstructure(value))
    if not store.change(connection, DatabaseSecretsRecord, instance_id, sealed=sealed):
        store.add(connection, DatabaseSecretsRecord(instance_id, sealed))


def unseal(connection: Connection, secrets: PoolSecrets, instance_id: str) -> InstanceSecrets:
    """Raises SecretUnreadable."""
    sealed = store.get(connection, DatabaseSecretsRecord, instance_id).sealed
    return converter().structure(secrets.open_json(f"secret of database {instance_id}", sealed), InstanceSecrets)


def new_authority(instance_id: str) -> tuple[str, str]:
    """Its certificate and its key."""
    key = ec.generate_private_key(ec.SECP256R1())
    usage = x509.KeyUsage(False, False, False, False, False, True, True, False, False)  # certificates and their lists
    builder = _builder(instance_id, f"Ringstead database {instance_id}", key, key)
    builder = builder.add_extension(x509.BasicConstraints(True, 0), True).add_extension(usage, True)
    return _signed(builder, key), _key_text(key)


def with_certificate(value: InstanceSecrets, instance_id: str, host_name: str, *addresses: str) -> InstanceSecrets:
    """With a new server certificate, unless it has one for these names."""
    names = (host_name, host_name.partition(".")[0], *addresses)
    if names == value.names:
        return value
    signer = serialization.load_pem_private_key(value.authority_key.encode(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    key = ec.generate_private_key(ec.SECP256R1())
    # Before version 15, libpq looks for an address among the DNS names.
    others: Sequence[x509.GeneralName] = [
        *map(x509.DNSName, names),
        *(x509.IPAddress(ip_address(a)) for a in addresses),
    ]
    builder = _builder(instance_id, names[1], key, signer).add_extension(x509.SubjectAlternativeName(others), False)
    builder = builder.add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), False)
    return replace(value, names=names, certificate=_signed(builder, signer), private_key=_key_text(key))


def _builder(
    instance_id: str, subject: str, key: ec.EllipticCurvePrivateKey, signer: ec.EllipticCurvePrivateKey
) -> x509.CertificateBuilder:
    issuer, own = (
        x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, each)])
        for each in (f"Ringstead database {instance_id}", subject)
    )
    return (
        x509.CertificateBuilder(issuer, own, key.public_key(), x509.random_serial_number(), VALID_FROM, VALID_UNTIL)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), False)
    )


def _signed(builder: x509.CertificateBuilder, signer: ec.EllipticCurvePrivateKey) -> str:
    return builder.sign(signer, hashes.SHA256()).public_bytes(_PEM).decode()


def _key_text(key: ec.EllipticCurvePrivateKey) -> str:
    return key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()).decode()
