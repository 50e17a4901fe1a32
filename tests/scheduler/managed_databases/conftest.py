"""A real store, and daemons on this machine's PostgreSQL."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from scheduler.answers.databases import LogicalDatabase
from scheduler.managed_databases.guest_protocol import Add, Login, Source
from tests.support.database_daemon import SECRET, LocalDaemon, Make, SecureStore, next_version, secure_store


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureStore]:
    with secure_store(tmp_path_factory.mktemp("store")) as made:
        yield made


@pytest.fixture(scope="module")
def programs() -> Iterator[Path]:
    with next_version() as folder:
        yield folder


@pytest.fixture
def make(store: SecureStore) -> Iterator[Make]:
    made: list[LocalDaemon] = []

    def start(source: Source, programs: Path | None = None) -> LocalDaemon:
        made.append(LocalDaemon(store, source, programs))
        return made[-1]

    yield start
    for daemon in made:
        daemon.close()


@pytest.fixture
def shop(make: Make) -> LocalDaemon:
    daemon = make(Source("empty"))
    daemon.configure(settings={"max_connections": "200"})
    daemon.call(Add((LogicalDatabase("shop"),), (Login("ann", SECRET, ("shop",)),)))
    daemon.sql("ann", "shop", "CREATE TABLE t (n serial); INSERT INTO t DEFAULT VALUES")
    return daemon
