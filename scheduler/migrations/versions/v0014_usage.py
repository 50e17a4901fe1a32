"""The history of claims, for usage reports."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0014"
down_revision = "0013"


def upgrade() -> None:
    """What is held now counts from its creation, at its present size."""
    op.create_table(
        "claim_spans",
        sa.Column("id", sa.Integer(), primary_key=True),
        sa.Column("owner", sa.String(255), nullable=False, index=True),
        sa.Column("project", sa.String(255), nullable=False),
        sa.Column("vcpus", sa.BigInteger(), nullable=False),
        sa.Column("memory_mib", sa.BigInteger(), nullable=False),
        sa.Column("disk_bytes", sa.BigInteger(), nullable=False),
        sa.Column("start_s", sa.Float(), nullable=False),
        sa.Column("end_s", sa.Float(), index=True),
        sa.Column("name", sa.String(255), nullable=False, server_default=""),
        sa.Column("flavor", sa.String(255), nullable=False, server_default=""),
    )
    op.execute(
        """
        INSERT INTO claim_spans (owner, project, vcpus, memory_mib, disk_bytes, start_s)
        SELECT c.owner, c.project, c.vcpus, c.memory_mib,
            (SELECT COALESCE(SUM(d.size_bytes), 0) FROM claim_disks d WHERE d.owner = c.owner AND d.role = c.role),
            COALESCE(s.created_s, v.created_s)
        FROM claims c LEFT JOIN servers s ON s.id = c.owner LEFT JOIN volumes v ON v.id = c.owner
        WHERE c.role = 'held' AND COALESCE(s.created_s, v.created_s) IS NOT NULL
        """
    )
