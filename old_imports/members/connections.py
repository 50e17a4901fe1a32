"""Members of 0.1.0's Crew, Member and Wire."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import Any

from old_imports.members import extension
from old_imports.respelled import renamed_attribute
from proxy.http.client_socket import ClientSocket
from proxy.http.leaders import PooledConnection, TaskPool, Waits


@extension
class _Crew(TaskPool):
    def take(self, fd: int, waits: Waits, life: Coroutine[Any, Any, None]) -> None:
        """Serve one more connection."""
        self.add(fd, waits, life)


@extension
class _Member(PooledConnection):
    life = renamed_attribute("coroutine")


@extension
class _Wire(ClientSocket):
    patience = renamed_attribute("timeout")
