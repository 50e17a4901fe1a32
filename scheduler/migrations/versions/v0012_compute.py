"""Display names and descriptions, locks, unconfirmed resizes, more about volumes, and host aggregates."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0012"
down_revision = "0011"


def upgrade() -> None:
    """Volumes that were made from an image, or that a server boots from, are bootable."""
    for table in ("servers", "volumes", "snapshots"):
        op.add_column(table, sa.Column("display_name", sa.String(255)))
    for table, names in {
        "servers": ("description", "creator", "locked_by", "locked_reason"),
        "volumes": ("description", "creator", "source_volume_id", "source_snapshot_id"),
        "snapshots": ("description",),
        "flavors": ("description",),
    }.items():
        for name in names:
            op.add_column(table, sa.Column(name, sa.String(255), nullable=False, server_default=""))
    for table, name in (("servers", "resized_from"), ("volumes", "metadata"), ("snapshots", "metadata")):
        op.add_column(table, sa.Column(name, sa.JSON(), nullable=False, server_default="{}"))
    for table, name in (("servers", "shelved"), ("volumes", "bootable"), ("volumes", "delete_with_server")):
        op.add_column(table, sa.Column(name, sa.Boolean(), nullable=False, server_default=sa.false()))
    op.add_column("servers", sa.Column("updated_s", sa.Float(), nullable=False, server_default="0"))
    op.add_column("servers", sa.Column("revision", sa.BigInteger(), nullable=False, server_default="0"))
    op.execute("UPDATE volumes SET bootable = (image_id <> '' OR id IN (SELECT disk_id FROM servers))")
    op.create_table(
        "aggregates",
        sa.Column("id", sa.String(64), primary_key=True),
        sa.Column("name", sa.String(255), nullable=False, unique=True),
        sa.Column("number", sa.Integer(), nullable=False, unique=True),
        sa.Column("created_s", sa.Float(), nullable=False),
        sa.Column("zone", sa.String(32), nullable=False),
        sa.Column("host_ids", sa.JSON(), nullable=False),
        sa.Column("metadata", sa.JSON(), nullable=False),
    )
