"""What backups take in the store."""

from __future__ import annotations

from scheduler.lifecycle.backups import usage
from scheduler.records import store
from scheduler.records.volume.backups import BackupUsageRecord
from tests.scheduler.lifecycle.world import memory_engine


def test_a_figure_follows_what_is_added_and_freed() -> None:
    """It never falls below zero, and a count replaces it."""
    with memory_engine().begin() as connection:
        found = []
        for added_bytes in (700, 300, -400, -5000):
            usage.add_stored(connection, "web", "demo", added_bytes)
            found.append(store.get(connection, BackupUsageRecord, "web").stored_bytes)
        assert found == [700, 1000, 600, 0]
        usage.set_stored(connection, "web", "demo", 1 << 40)
        assert store.get(connection, BackupUsageRecord, "web").stored_bytes == 1 << 40
