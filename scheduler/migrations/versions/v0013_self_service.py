"""Images of projects, standalone ports, descriptions and tags in networking, and network quotas."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0013"
down_revision = "0012"


def _add(table: str, name: str, kind: Any, default: Any = "") -> None:
    op.add_column(table, sa.Column(name, kind, nullable=False, server_default=default))


def upgrade() -> None:
    """Existing images stay public and belong to no project."""
    with op.batch_alter_table("images") as images:
        images.add_column(sa.Column("project", sa.String(255), nullable=False, server_default=""))
        images.drop_constraint("uq_images_name", type_="unique")
        images.create_unique_constraint("uq_images_project_name", ["project", "name"])
    _add("images", "visibility", sa.String(16), "public")
    _add("images", "protected", sa.Boolean(), sa.false())
    _add("images", "hidden", sa.Boolean(), sa.false())
    _add("images", "min_disk_bytes", sa.BigInteger(), "0")
    _add("images", "min_ram_mib", sa.BigInteger(), "0")
    _add("images", "tags", sa.JSON(), "[]")
    _add("images", "properties", sa.JSON(), "{}")
    _add("images", "updated_s", sa.Float(), "0")
    _add("images", "upload_format", sa.String(8))
    _add("images", "upload_object", sa.String(255))
    _add("images", "upload_bytes", sa.BigInteger(), "0")
    _add("images", "upload_md5", sa.String(64))
    _add("images", "upload_sha512", sa.String(128))

    _add("subnets", "dhcp_asked", sa.Boolean(), sa.false())
    _add("ports", "standalone", sa.Boolean(), sa.false())
    _add("ports", "name", sa.String(255))
    _add("security_group_rules", "description", sa.String(255))
    for table in ("networks", "subnets", "ports", "security_groups", "routers", "floating_ips"):
        _add(table, "description", sa.String(255))
        _add(table, "tags", sa.JSON(), "[]")
    for table in ("images", "networks", "subnets", "routers"):
        op.add_column(table, sa.Column("display_name", sa.String(255)))
    op.create_table(
        "network_quotas",
        sa.Column("id", sa.String(255), nullable=False),
        sa.Column("limits", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("id", name="pk_network_quotas"),
    )
