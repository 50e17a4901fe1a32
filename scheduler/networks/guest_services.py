"""The stored settings of DNS and the metadata service."""

from __future__ import annotations

from contextlib import suppress

from sqlalchemy import Connection

from scheduler.records import store
from scheduler.records.guest_services import GuestServicesRecord


def read_settings(connection: Connection) -> GuestServicesRecord:
    """Those of the controller that started last."""
    defaults = GuestServicesRecord()
    return store.find(connection, GuestServicesRecord, defaults.id) or defaults


def store_settings(connection: Connection, settings: GuestServicesRecord) -> None:
    """Write them if they differ from the stored ones."""
    if read_settings(connection) != settings:
        store.remove(connection, GuestServicesRecord, settings.id)
        with suppress(store.NameTaken):  # another controller starts at the same moment
            store.add(connection, settings)
