"""Tokens that open a console. They are rows and not signed values, so that each works once, at any controller."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import Column, Float, String, Table

from scheduler.metadata import METADATA


@dataclass(frozen=True, slots=True)
class ConsoleTokenRecord:
    """`id` is the token's SHA-256: a copy of the database opens no console. `user` asked for it."""

    id: str
    server_id: str
    user: str
    expires_s: float


CONSOLE_TOKENS = Table(
    "console_tokens",
    METADATA,
    Column("id", String(64), primary_key=True),
    Column("server_id", String(64), nullable=False),
    Column("user", String(255), nullable=False),
    Column("expires_s", Float, nullable=False),
)
