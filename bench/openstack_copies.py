"""Fills a controller's database with copies of the server `web-0`, for `bench.openstack`.

    python bench/openstack_copies.py DATABASE TOTAL

It runs with the code of the version that is measured, so it uses only names that commit 3757f56 has too.
"""

from __future__ import annotations

import sys
import time
import uuid
from dataclasses import replace
from ipaddress import IPv4Address
from pathlib import Path

from scheduler.database import open_engine
from scheduler.networks.ports import NewCard, add_cards
from scheduler.records import store
from scheduler.records.schema import sqlite_url
from scheduler.records.types import ServerRecord

FIRST_ADDRESS = IPv4Address("10.77.0.16")
"""Naming each address saves the search for a free one. The built servers have the lowest."""
COPIES_AT_ONCE = 100
"""The controller waits for each transaction."""


def add_copies(database: Path, total: int) -> None:
    """Records of servers without VMs, each with a port and an address."""
    engine = open_engine(sqlite_url(database))
    with engine.begin() as connection:
        model, count = store.named(connection, ServerRecord, "web-0"), store.count_of(connection, ServerRecord)
    for first in range(count, total, COPIES_AT_ONCE):
        with engine.begin() as connection:
            for number in range(first, min(first + COPIES_AT_ONCE, total)):
                copy = replace(model, id=str(uuid.uuid4()), name=f"copy-{number}", created_s=time.time())
                store.add(connection, copy)
                card = NewCard("bench", (str(FIRST_ADDRESS + number),))
                add_cards(connection, lambda: str(uuid.uuid4()), copy, [card], ())
    engine.dispose()


if __name__ == "__main__":
    add_copies(Path(sys.argv[1]), int(sys.argv[2]))
