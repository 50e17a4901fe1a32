"""Key pairs, and what each server is told at its first boot: records and their tables.

User data often holds secrets, so it is not in the server's record, which every listing returns.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from sqlalchemy import JSON, Column, Float, LargeBinary, String, Table, Text, UniqueConstraint

from scheduler.metadata import METADATA


@dataclass(frozen=True, slots=True)
class KeyPairRecord:
    """An SSH public key with a name. The private key is never stored."""

    id: str
    name: str
    project: str
    public_key: str
    fingerprint: str
    created_s: float
    certificate: str = ""
    """In PEM form, for a key pair of the type x509; `public_key` is its key."""
    creator: str = ""


@dataclass(frozen=True, slots=True)
class FirstBootRecord:
    """What a server's config drive is made from; `id` is the server's. Keys are copies, so a key pair can be deleted."""

    id: str
    instance_id: str
    hostname: str
    key_pairs: tuple[str, ...] = ()
    public_keys: tuple[str, ...] = ()
    user_data: bytes = field(default=b"", repr=False)
    certificates: tuple[str, ...] = ()
    sealed_password: str = field(default="", repr=False)


KEY_PAIRS = Table(
    "key_pairs",
    METADATA,
    Column("id", String(64), primary_key=True),
    Column("name", String(255), nullable=False),
    Column("project", String(255), nullable=False),
    Column("public_key", Text, nullable=False),
    Column("fingerprint", String(64), nullable=False),
    Column("created_s", Float, nullable=False),
    Column("certificate", Text, nullable=False, server_default=""),
    Column("creator", String(255), nullable=False, server_default=""),
    UniqueConstraint("project", "name"),
)
FIRST_BOOTS = Table(
    "first_boots",
    METADATA,
    Column("id", String(64), primary_key=True),
    Column("instance_id", String(64), nullable=False),
    Column("hostname", String(255), nullable=False),
    Column("key_pairs", JSON, nullable=False),
    Column("public_keys", JSON, nullable=False),
    Column("user_data", LargeBinary, nullable=False),
    Column("certificates", JSON, nullable=False, server_default="[]"),
    Column("sealed_password", Text, nullable=False, server_default=""),
)
