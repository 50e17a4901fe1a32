"""What can go wrong in the guest."""

from __future__ import annotations

from typing import Literal

RefusalKind = Literal["invalid", "missing", "exists", "unavailable"]


class GuestError(Exception):
    """A refusal or a failure, in one line for people. Only `unavailable` is not the caller's fault."""

    def __init__(self, text: str, kind: RefusalKind = "unavailable") -> None:
        super().__init__(text)
        self.kind = kind


class SqlError(GuestError):
    """PostgreSQL has refused a statement. `code` is the SQLSTATE, and `context` says where the error arose."""

    def __init__(self, text: str, kind: RefusalKind, code: str, context: str) -> None:
        super().__init__(text, kind)
        self.code = code
        self.context = context


class ProgramError(GuestError):
    """A program has ended with this exit code."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.code = code
