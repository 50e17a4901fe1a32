"""Tokens that open a console. They are rows and not signed values, so that each works once, at any controller."""

from __future__ import annotations

from dataclasses import dataclass

from old_imports import renamed_in


@dataclass(frozen=True, slots=True)
class ConsoleTokenRecord:
    """`id` is the token's SHA-256: a copy of the database opens no console. `user` asked for it."""

    id: str
    server_id: str
    user: str
    expires_s: float


__getattr__ = renamed_in(__name__)
