"""The settings that users may change: their checks, and what this machine's PostgreSQL makes of them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest

from scheduler.errors import RequestError
from scheduler.managed_databases.guest_protocol import JobKind, ReadLog, SetRoot, Source
from scheduler.managed_databases.postgresql import MODULES, SETTINGS, check_setting, tuned, verifier
from tests.support.database_daemon import LocalDaemon, SecureStore, needs_postgresql

Make = Callable[..., LocalDaemon]
TYPES = {"integer": ("integer",), "float": ("real",), "boolean": ("bool", "enum"), "string": ("string", "enum")}
TEXTS = {
    "datestyle": "German, YMD",
    "default_text_search_config": "pg_catalog.german",
    "log_timezone": "Etc/GMT+5",
    "search_path": '"$user", "it\'s \\ ""é""",app',
    "shared_preload_libraries": ", ".join(MODULES),
    "timezone": "America/Argentina/Buenos_Aires",
}


def on_a_real_server(test):
    return pytest.mark.cluster(pytest.mark.slow(needs_postgresql(test)))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("wal_level", "minimal"),
        ("max_slot_wal_keep_size", "-1"),
        ("shared_preload_libraries", "pg_stat_statements,timescaledb"),
        ("shared_preload_libraries", "auto_explain,"),
        ("timezone", "Europe/Atlantis"),
        ("timezone", "localtime"),
        ("timezone", ""),
        ("datestyle", "iso, german"),
        ("datestyle", "iso, soon"),
        ("datestyle", ""),
        ("search_path", "two words"),
        ("search_path", '"open'),
        ("search_path", '"a\nfsync = off"'),
        ("search_path", "a" * 501),
        ("default_text_search_config", "klingon"),
    ],
)
def test_a_value_that_postgresql_would_not_start_with_is_refused(name: str, value: str) -> None:
    with pytest.raises(RequestError, match=name):
        check_setting(name, value, 512)


@pytest.fixture
def make(store: SecureStore) -> Iterator[Make]:
    def started(source: Source, programs: Path | None = None, **settings: str) -> LocalDaemon:
        for name, value in settings.items():
            check_setting(name, value, 0)
        daemon = LocalDaemon(store, source, programs)
        stack.callback(daemon.close)
        daemon.configure(settings=settings)
        daemon.call(SetRoot(verifier("secret", b"salt")))
        return daemon

    with ExitStack() as stack:
        yield started


def sql(daemon: LocalDaemon, statement: str):
    return daemon.sql("postgres", "postgres", statement)


@on_a_real_server
@pytest.mark.parametrize("is_next_version", [False, True])
def test_the_list_agrees_with_pg_settings(programs: Path, make: Make, is_next_version: bool) -> None:
    daemon = make(Source("empty"), programs if is_next_version else None, **TEXTS, **tuned(512, 1, 1 << 30))
    known = sql(daemon, "SELECT json_object_agg(lower(name), s) FROM pg_settings s")
    for setting in SETTINGS:
        real = known[setting.name]
        assert real["vartype"] in TYPES[setting.type], setting
        assert (real["unit"] or "", real["context"] == "postmaster") == (setting.unit, setting.needs_restart), setting
        assert set(setting.choices) <= set(real["enumvals"] or ()), setting
        if setting.type in ("integer", "float"):
            assert float(real["min_val"]) <= setting.low < setting.high <= float(real["max_val"]), setting
    assert {each.name: known[each.name]["setting"] for each in SETTINGS if each.form} == TEXTS
    sql(daemon, "CREATE EXTENSION pg_stat_statements SCHEMA public")
    assert sql(daemon, "SELECT count(*) FROM public.pg_stat_statements")


@on_a_real_server
def test_the_lowest_values_neither_stop_the_server_nor_its_backups(make: Make) -> None:
    """The timeouts are at their shortest. They would end the sessions of pgBackRest."""
    lowest = {each.name: str(each.low) for each in SETTINGS if each.type in ("integer", "float")}
    timeouts = ("statement_timeout", "lock_timeout", "idle_session_timeout", "idle_in_transaction_session_timeout")
    daemon = make(Source("empty"), **lowest | TEXTS | dict.fromkeys(timeouts, "1ms"))
    assert daemon.job(JobKind.FULL_BACKUP).stored_bytes


@on_a_real_server
def test_slots_do_not_keep_the_server_from_starting_or_being_restored(make: Make) -> None:
    shop = make(Source("empty"), wal_level="logical", max_replication_slots="20", track_commit_timestamp="on")
    sql(shop, "SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")
    sql(shop, "SELECT pg_replication_origin_create(n::text) FROM generate_series(1, 12) n")
    sql(shop, "SELECT pg_replication_origin_advance(n::text, '1/1') FROM generate_series(1, 12) n")
    sql(shop, "CREATE TABLE t AS SELECT 1 AS n")
    assert "INSERT" in sql(shop, "SELECT string_agg(data, '') FROM pg_logical_slot_peek_changes('feed', NULL, NULL)")
    backup = shop.job(JobKind.FULL_BACKUP)

    shop.configure(settings={"max_replication_slots": "0", "timezone": "Europe/Atlantis"})
    shop.job(JobKind.RESTART)
    shown = [sql(shop, f"SHOW {name}") for name in ("wal_level", "max_replication_slots", "timezone")]
    assert shown == ["logical", "12", "UTC"]
    assert "drop the logical replication slots" in shop.call(ReadLog(50))
    sql(shop, "SELECT pg_drop_replication_slot('feed'), pg_create_physical_replication_slot('standby')")
    shop.job(JobKind.RESTART)
    with pytest.raises(psycopg.Error, match="requires"):
        sql(shop, "SELECT pg_create_logical_replication_slot('feed', 'test_decoding')")

    copy = make(Source("restore", shop.wanted.bucket, "repo", backup.moment_s), track_commit_timestamp="on")
    assert sql(copy, "SELECT pg_xact_commit_timestamp(xmin) IS NOT NULL FROM t")
