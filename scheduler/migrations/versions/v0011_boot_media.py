"""Firmware of images and servers, imported templates, ISOs in drives, and servers in rescue."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0011"
down_revision = "0010"


def upgrade() -> None:
    """Existing images and servers boot as they did."""
    op.add_column("images", sa.Column("firmware", sa.String(16), nullable=False, server_default=""))
    op.add_column("images", sa.Column("template", sa.JSON(), nullable=False, server_default="{}"))
    op.add_column("servers", sa.Column("firmware", sa.String(16), nullable=False, server_default=""))
    op.add_column("servers", sa.Column("iso", sa.String(255), nullable=False, server_default=""))
    op.add_column("servers", sa.Column("rescue_image", sa.String(255), nullable=False, server_default=""))
