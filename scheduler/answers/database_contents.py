"""What is inside a database instance. Its guest loads this module too, so it imports only the standard library."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class LogicalDatabase:
    """A database inside an instance. An empty `encoding` or `collation` is the default."""

    name: str
    encoding: str = ""
    collation: str = ""
    size_bytes: int = 0


@dataclass(frozen=True, slots=True)
class DatabaseUser:
    name: str
    databases: tuple[str, ...] = ()
