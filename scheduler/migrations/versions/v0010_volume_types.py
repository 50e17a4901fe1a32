"""Volume types."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0010"
down_revision = "0009"


def upgrade() -> None:
    """The types of existing volumes are tags, and have no record."""
    op.create_table(
        "volume_types",
        sa.Column("id", sa.String(64), primary_key=True),
        sa.Column("name", sa.String(255), nullable=False, unique=True),
        sa.Column("sr_ids", sa.JSON(), nullable=False),
        sa.Column("tags", sa.JSON(), nullable=False),
    )
    op.add_column("volumes", sa.Column("type_id", sa.String(64), nullable=False, server_default=""))
