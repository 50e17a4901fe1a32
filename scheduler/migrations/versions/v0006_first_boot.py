"""Key pairs, what servers are told at their first boot, and their tags and metadata."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0006"
down_revision = "0005"


def upgrade() -> None:
    """Existing servers have no config drive, and so no row."""
    op.create_table(
        "key_pairs",
        sa.Column("id", sa.String(64), primary_key=True),
        sa.Column("name", sa.String(255), nullable=False),
        sa.Column("project", sa.String(255), nullable=False),
        sa.Column("public_key", sa.Text(), nullable=False),
        sa.Column("fingerprint", sa.String(64), nullable=False),
        sa.Column("created_s", sa.Float(), nullable=False),
        sa.UniqueConstraint("project", "name"),
    )
    op.create_table(
        "first_boots",
        sa.Column("id", sa.String(64), primary_key=True),
        sa.Column("instance_id", sa.String(64), nullable=False),
        sa.Column("hostname", sa.String(255), nullable=False),
        sa.Column("key_pairs", sa.JSON(), nullable=False),
        sa.Column("public_keys", sa.JSON(), nullable=False),
        sa.Column("user_data", sa.LargeBinary(), nullable=False),
    )
    op.add_column("servers", sa.Column("tags", sa.JSON(), nullable=False, server_default="[]"))
    op.add_column("servers", sa.Column("metadata", sa.JSON(), nullable=False, server_default="{}"))
