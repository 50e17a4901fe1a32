"""Counted quotas, on SQLite and PostgreSQL."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from sqlalchemy import Engine

from scheduler.errors import ErrorKind, QuotaExceeded, SchedulerError
from scheduler.records import store
from scheduler.records.network.networks import NetworkQuotaRecord, SecurityGroupRecord
from scheduler.records.quotas.quota_table import COUNTED
from scheduler.service.errors import explain
from scheduler.transactions import quotas
from tests.scheduler.records.conftest import engine as engine


@pytest.mark.medium
def test_concurrent_transactions_fill_a_quota_exactly(engine: Engine) -> None:
    """The check needs no lock of its caller."""
    with engine.begin() as connection:
        store.add(connection, NetworkQuotaRecord("demo", {"security_groups": 3}))

    def add(name: str) -> None:
        with suppress(QuotaExceeded), engine.begin() as connection:
            store.add(connection, SecurityGroupRecord(name, name, "demo"))
            quotas.check(connection, "demo", "security_groups")

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(add, "abcdefgh"))
    with engine.begin() as connection:
        assert quotas.count(connection, "demo", "security_groups") == 3


@pytest.mark.medium
def test_defaults_keep_their_errors_and_give_way_to_a_limit(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients get the status that earlier releases gave at these defaults."""
    errors = {"images": ErrorKind.QUOTA, "certificates": ErrorKind.CONFLICT, "subnet_pools": ErrorKind.INVALID}
    with engine.begin() as connection:
        store.add(connection, NetworkQuotaRecord("raised", dict.fromkeys(errors, 1)))
        for name, kind in errors.items():
            monkeypatch.setitem(COUNTED, name, COUNTED[name]._replace(default=0))
            with pytest.raises(SchedulerError) as refused:
                quotas.check(connection, "demo", name, added=0)
            assert explain(refused.value).kind is kind
            quotas.check(connection, "raised", name, added=0)
