"""Which release made a cloud. The samples in tests/compat check the answers that an old one keeps."""

import pytest

from scheduler.records import store
from scheduler.records.origin import settle_origin
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.types import PoolRecord

POOL = PoolRecord("p", "p", "simulated", "root", "off", 1, 1, 0.0)


@pytest.fixture
def connection(tmp_path):
    engine = open_database(sqlite_url(tmp_path / "db"))
    with engine.begin() as connection:
        yield connection
    engine.dispose()


def test_a_new_cloud_stays_new_with_pools(connection):
    assert not settle_origin(connection)
    store.add(connection, POOL)
    assert not settle_origin(connection)


def test_an_old_cloud_stays_old_without_pools(connection):
    store.add(connection, POOL)
    assert settle_origin(connection)
    store.remove(connection, PoolRecord, POOL.id)
    assert settle_origin(connection)
