"""What the scheduler's tests share: a real PostgreSQL, and a controller with pools and an object store."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.scheduler.site import Site, running_site
from tests.support.postgresql import PostgresServer, run_postgresql


@pytest.fixture(scope="session")
def postgresql(real_processes: None) -> Iterator[PostgresServer]:
    """A real PostgreSQL for all tests that need one; they are skipped where it is not installed."""
    with run_postgresql() as server:
        yield server


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    """A controller over two simulated pools and an object store."""
    async with running_site(tmp_path) as made:
        yield made
