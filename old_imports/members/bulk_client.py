"""A member of 0.1.0's BulkPool."""

from __future__ import annotations

from old_imports.members import extension
from storage_node.wire.bulk_client import BulkPool


@extension
class _BulkPool(BulkPool):
    @property
    def idle_count(self) -> int:
        """Connections kept for the next transfer."""
        return len(self._idle)
