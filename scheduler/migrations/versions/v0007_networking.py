"""Networks, subnets, ports, addresses, security groups, routers and floating addresses."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0007"
down_revision = "0006"


def _texts(**lengths: int) -> list[sa.Column[Any]]:
    return [sa.Column(name, sa.String(length), nullable=False) for name, length in lengths.items()]


def _table(name: str, *parts: Any) -> None:
    op.create_table(name, *parts, sa.PrimaryKeyConstraint("id", name=f"pk_{name}"))


def _named(name: str, *parts: Any) -> None:
    unique = sa.UniqueConstraint("project", "name", name=f"uq_{name}_project_name")
    _table(name, *_texts(id=64, name=255, project=255), *parts, unique)


def upgrade() -> None:
    """New tables only: existing servers stay on their pools' networks."""
    _named(
        "networks",
        *_texts(state=16, pool_network=255, protection=16),
        sa.Column("shared", sa.Boolean(), nullable=False),
        sa.Column("external", sa.Boolean(), nullable=False),
        sa.Column("vlan", sa.Integer(), nullable=False),
        *_texts(device=16),
    )
    _named(
        "subnets",
        *_texts(network_id=64, cidr=64, gateway=64, range_start=64, range_end=64),
        sa.Column("dns", sa.JSON(), nullable=False),
    )
    _table(
        "ports",
        *_texts(id=64, project=255, network_id=64, server_id=64),
        sa.Column("position", sa.Integer(), nullable=False),
        *_texts(mac=17),
        sa.Column("group_ids", sa.JSON(), nullable=False),
        sa.UniqueConstraint("mac", name="uq_ports_mac"),
    )
    _table("addresses", *_texts(id=128, subnet_id=64, address=64, owner_id=64))
    _named("security_groups")
    _table(
        "security_group_rules",
        *_texts(id=64, group_id=64, direction=8, protocol=8),
        sa.Column("port_min", sa.Integer(), nullable=False),
        sa.Column("port_max", sa.Integer(), nullable=False),
        *_texts(remote_cidr=64, remote_group_id=64),
    )
    _named("routers", *_texts(network_id=64))
    _table("floating_ips", *_texts(id=64, name=255, project=255, network_id=64, port_id=64, router_id=64))
    for table, column in (
        ("ports", "server_id"),
        ("addresses", "subnet_id"),
        ("addresses", "owner_id"),
        ("security_group_rules", "group_id"),
        ("floating_ips", "port_id"),
    ):
        op.create_index(f"ix_{table}_{column}", table, [column])
