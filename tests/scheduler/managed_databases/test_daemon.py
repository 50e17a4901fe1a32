"""The guest's daemon with this machine's PostgreSQL and pgBackRest, and a real store."""

from __future__ import annotations

import os
import signal
import socket
import struct
import time
import tracemalloc
from dataclasses import replace
from unittest.mock import Mock

import psycopg
import pytest

from scheduler.answers.databases import LogicalDatabase
from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.postgresql import backups, dumps, pgbackrest
from scheduler.managed_databases.daemon.postgresql.connection import connect
from scheduler.managed_databases.guest_protocol import (
    Add,
    ChangeUser,
    DeleteDatabase,
    DeleteUser,
    JobKind,
    ListDatabases,
    ListUsers,
    Login,
    Phase,
    ReadLog,
    SetRoot,
    Source,
)
from tests.support.database_daemon import SECRET, LocalDaemon, Make, SecureStore, needs_postgresql
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_postgresql]

ODD = "o'dd\"; \\ é"


def refuses(daemon: LocalDaemon, user: str, database: str, why: str, **options: str) -> None:
    with pytest.raises(psycopg.OperationalError, match=why):
        daemon.sql(user, database, "SELECT 1", **options)


def test_users_reach_only_their_databases(shop: LocalDaemon) -> None:
    """They share tables there, need TLS and an allowed address, and leave their tables behind."""
    shop.call(Add((LogicalDatabase(ODD, "utf8", "sv_SE.UTF-8"),), (Login(ODD, SECRET, (ODD, "shop")),)))
    assert shop.sql(ODD, "shop", "INSERT INTO t DEFAULT VALUES RETURNING n") == 2
    assert shop.sql(ODD, ODD, "SELECT 'a' < 'B' AND 'z' < 'ä'")
    for database in (ODD, "postgres", "template1"):
        refuses(shop, "ann", database, "permission denied")
    refuses(shop, "ann", "shop", "no encryption", sslmode="disable")
    for call, kind in (
        (Add((LogicalDatabase("new"), LogicalDatabase("shop"))), "exists"),
        (Add((LogicalDatabase("new"), LogicalDatabase("bad", "klingon"))), "invalid"),
        (Add((LogicalDatabase("new"),), (Login("bob", SECRET, ("none",)),)), "missing"),
        (Add(users=(Login("bob", "plain"),)), "invalid"),
        (Add(users=(Login("postgres", SECRET),), exist_ok=True), "invalid"),
        (ChangeUser("postgres", SECRET), "missing"),
        (DeleteDatabase("postgres"), "missing"),
    ):
        with pytest.raises(GuestError) as raised:
            shop.call(call)
        assert raised.value.kind == kind, call
    assert [(each["name"], each["collation"]) for each in shop.call(ListDatabases())] == [
        (ODD, "sv-SE"),
        ("shop", "C.UTF-8"),
    ]

    shop.call(ChangeUser(ODD, new_name="bob", revoked=(ODD,)))
    refuses(shop, "bob", ODD, "permission denied")
    shop.call(DeleteUser("ann"))
    shop.call(DeleteDatabase(ODD))
    assert shop.call(ListUsers()) == [{"name": "bob", "databases": ["shop"]}]
    assert shop.sql("bob", "shop", "SELECT count(*) FROM t") == 2

    refuses(shop, "postgres", "postgres", "authentication failed")
    shop.call(SetRoot(SECRET))
    shop.sql("root", "postgres", "CREATE DATABASE own")
    shop.sql("postgres", "own", "CREATE TABLE t AS SELECT 7")
    shop.call(ChangeUser("bob", granted=("own",)))
    assert (shop.sql("bob", "own", "TABLE t"), shop.sql("bob", "own", "SHOW is_superuser")) == (7, "off")
    assert shop.wait(bool).has_root
    shop.call(SetRoot(""))
    refuses(shop, "root", "postgres", "authentication failed")

    for statement in ("ALTER ROLE nobody\nPASSWORD\n'hush'", "ALTER ROLE bob PASSWORD hush"):
        with pytest.raises(psycopg.Error):
            shop.sql("bob", "shop", statement)
    log = shop.call(ReadLog(1000))
    assert "not shown" in log
    assert "hush" not in log
    shop.configure(allowed=("192.0.2.0/24",))
    refuses(shop, "bob", "shop", "no pg_hba.conf entry")


def test_postgresql_is_kept_running(shop: LocalDaemon) -> None:
    """It returns after a crash, after unusable settings were replaced, and without a controller."""
    assert not shop.configure(settings={"max_connections": "200", "work_mem": "5MB", "fsync": "off"}).needs_restart
    assert [shop.sql("ann", "shop", f"SHOW {name}") for name in ("work_mem", "fsync")] == ["5MB", "on"]
    assert shop.configure(settings={"max_connections": "200", "shared_buffers": "9MB"}).needs_restart
    assert not shop.configure(settings={"max_connections": "200"}).needs_restart
    assert "work_mem" in shop.configure(settings={"work_mem": "plenty"}).error
    shop.instance.stop()
    shop.start()
    assert "plenty" in shop.wait(lambda status: status.phase is Phase.FAILED).error
    shop.configure(settings={})
    assert shop.configure(settings={"max_connections": "50"}).needs_restart
    shop.job(JobKind.RESTART)
    assert shop.sql("ann", "shop", "SHOW max_connections") == "50"

    lock = shop.machine.data / "postmaster.pid"
    os.kill(process := int(lock.read_text().split()[0]), signal.SIGKILL)
    shop.wait(lambda status: status.phase is Phase.STARTING or not lock.read_text().startswith(f"{process}\n"))
    shop.wait(lambda status: status.phase is Phase.RUNNING)
    assert shop.job(JobKind.CHECK).text == "1 database, 1 table"
    with pytest.raises(GuestError, match="belongs to the instance"):
        shop.call(replace(shop.wanted, instance_id="another"))

    shop.instance.stop()
    (shop.machine.data / "PG_VERSION").write_text("9\n")
    shop.start()
    assert "data of PostgreSQL 9" in shop.wait(lambda status: status.phase is Phase.FAILED).error


def test_any_moment_is_restored(shop: LocalDaemon, make: Make, store: SecureStore) -> None:
    """Also with lower settings, after the store was away, and from an instance that was itself restored."""
    shop.job(JobKind.ARCHIVE)
    shop.sql("ann", "shop", "INSERT INTO t DEFAULT VALUES")
    before_s = time.time()
    shop.sql("ann", "shop", "DROP TABLE t")
    with socket.create_connection(("127.0.0.1", shop.port)) as logging_in:
        logging_in.sendall(struct.pack("!II", 8, 80877103))  # asks for TLS
        assert logging_in.recv(1) == b"S"
        last = shop.job(JobKind.FINISH)
        logging_in.setblocking(False)
        assert logging_in.recv(1) == b""
    refuses(shop, "ann", "shop", "no pg_hba.conf entry")
    assert float(store.s3.get_object(Bucket=shop.wanted.bucket, Key="repo/moment")["Body"].read()) == last.moment_s

    copy = make(Source("restore", shop.wanted.bucket, "repo", before_s))
    reachable = copy.wanted.store
    copy.configure(Phase.PREPARING, store=replace(reachable, secret_key="wrong"), settings={"max_connections": "20"})
    copy.wait(lambda status: status.activity == "waiting for the object store")
    copy.configure(store=reachable)
    copy.sql("ann", "shop", "INSERT INTO t DEFAULT VALUES")
    backup = copy.job(JobKind.INCREMENTAL_BACKUP)
    assert backup.stored_bytes

    test = make(Source("restore", copy.wanted.bucket, "repo", backup.moment_s))
    test.configure(bucket="")
    assert test.sql("ann", "shop", "SELECT count(*) FROM t") == 3
    early = make(Source("restore", copy.wanted.bucket, "repo", before_s))
    assert "no base backup before that moment" in early.configure(Phase.FAILED).error


@pytest.mark.parametrize("by", ["command", "superuser"])
def test_a_moment_before_a_drop_has_the_database(shop: LocalDaemon, make: Make, by: str) -> None:
    """Nobody commits between the moment and the drop, and the log goes on in another segment."""
    shop.call(SetRoot(SECRET))
    shop.job(JobKind.ARCHIVE)
    shop.sql("ann", "shop", "INSERT INTO t DEFAULT VALUES")
    before_s = time.time()
    if by == "command":
        shop.call(DeleteDatabase("shop"))
    else:
        shop.sql("postgres", "postgres", "SELECT pg_switch_wal()")
        shop.sql("postgres", "postgres", "DROP DATABASE shop")
    after_s = shop.job(JobKind.ARCHIVE).moment_s

    copy = make(Source("restore", shop.wanted.bucket, "repo", before_s))
    copy.configure(bucket="")
    assert copy.sql("ann", "shop", "SELECT count(*) FROM t") == 2
    later = make(Source("restore", shop.wanted.bucket, "repo", after_s))
    later.configure(bucket="")
    assert later.call(ListDatabases()) == []


def test_archiving_resumes_with_a_new_secret(shop: LocalDaemon) -> None:
    """The guest has started with one that has ended. The archiver does not wait for its next try, a minute later."""

    def archiver(column: str) -> int:
        with connect(shop.machine, "postgres") as inside:
            return int(inside.column(f"SELECT {column} FROM pg_stat_archiver")[0])

    shop.job(JobKind.ARCHIVE)
    present = shop.wanted.store
    shop.configure(store=replace(present, secret_key="ended"))
    shop.instance.stop()
    shop.start()
    shop.wait(lambda status: status.phase is Phase.RUNNING)
    failed_count = archiver("failed_count")
    shop.sql("ann", "shop", "INSERT INTO t DEFAULT VALUES")
    with connect(shop.machine, "postgres") as inside:
        inside.query("SELECT pg_switch_wal()")
    until(lambda: archiver("failed_count") >= failed_count + 3, "the archiver gives up for now")
    archived_count = archiver("archived_count")
    shop.configure(store=present)
    until(lambda: archiver("archived_count") > archived_count, "archiving resumes", timeout_s=20)


def test_a_restore_that_lacks_a_table_fails(shop: LocalDaemon, make: Make) -> None:
    shop.job(JobKind.ARCHIVE)
    with connect(shop.machine, "shop") as inside:
        inside.query("CHECKPOINT")
        (shop.machine.data / inside.column("SELECT pg_relation_filepath('public.t')")[0]).unlink()
    copy = make(Source("restore", shop.wanted.bucket, "repo", shop.job(JobKind.FULL_BACKUP).moment_s))
    assert "database shop lacks the file of public.t" in copy.configure(Phase.FAILED).error


def test_a_damaged_repository_is_begun_anew(shop: LocalDaemon, store: SecureStore) -> None:
    """No moment is written without a backup, and two full backups are kept."""
    shop.job(JobKind.ARCHIVE)
    for name in ("backup.info", "backup.info.copy"):
        store.s3.put_object(Bucket=shop.wanted.bucket, Key=f"repo/backup/db/{name}", Body=b"rubbish")
    shop.job(JobKind.ARCHIVE, "failed")
    assert shop.wait(bool).archive_error
    shop.job(JobKind.FULL_BACKUP)
    shop.job(JobKind.FULL_BACKUP)
    shop.job(JobKind.FULL_BACKUP)
    status = shop.wait(bool)
    assert ([each.is_full for each in status.backups], status.archive_error) == ([True, True], "")


def test_no_moment_rests_on_a_broken_log(shop: LocalDaemon, store: SecureStore) -> None:
    """A lost segment and a clock that has stepped back each bring a full backup first, also without clients."""
    sound_s = shop.job(JobKind.ARCHIVE).moment_s
    listed = store.s3.list_objects_v2(Bucket=shop.wanted.bucket, Prefix="repo/archive/db/")["Contents"]
    store.s3.delete_object(
        Bucket=shop.wanted.bucket, Key=max(each["Key"] for each in listed if each["Key"].endswith(".zst"))
    )
    shop.job(JobKind.FINISH)
    before = shop.wait(bool).backups
    assert [each.is_full for each in before] == [True, True]
    (hole,) = shop.wait(bool).holes
    assert (hole.first_s, hole.last_s) == (sound_s, before[-1].ended_s + 1)

    shop.instance._backups.note_step_back()
    shop.instance.stop()
    shop.start()
    shop.job(JobKind.FINISH)
    (backup,) = shop.wait(bool).backups
    assert backup.ended_s > before[-1].ended_s
    assert [each.reason for each in shop.wait(bool).holes] == [hole.reason, "the guest's clock stepped back"]


def test_a_lost_segment_is_noticed_before_the_next_moment(shop: LocalDaemon, store: SecureStore, monkeypatch) -> None:
    shop.job(JobKind.ARCHIVE)
    archive = shop.instance._backups
    assert archive._check_due_s < time.monotonic() + backups.MOMENT_EVERY_S
    listed = store.s3.list_objects_v2(Bucket=shop.wanted.bucket, Prefix="repo/archive/db/")["Contents"]
    store.s3.delete_object(
        Bucket=shop.wanted.bucket, Key=max(each["Key"] for each in listed if each["Key"].endswith(".zst"))
    )
    a_minute_later = Mock(wraps=time, monotonic=lambda: time.monotonic() + backups.MOMENT_EVERY_S)
    monkeypatch.setattr(backups, "time", a_minute_later)
    assert "lost a part of the log" in shop.wait(lambda status: status.holes).holes[0].reason


def test_an_engine_that_cannot_start_gets_room(shop: LocalDaemon, store: SecureStore) -> None:
    """The daemon archives the waiting log, and removes what recovery does not need."""
    shop.job(JobKind.ARCHIVE)
    shop.call(SetRoot(SECRET))
    reachable = shop.wanted.store
    shop.configure(store=replace(reachable, secret_key="wrong"), settings={"work_mem": "plenty"})
    shop.sql("ann", "shop", "INSERT INTO t DEFAULT VALUES")
    segment = shop.sql("postgres", "postgres", "SELECT pg_walfile_name(pg_switch_wal() - 1)")
    shop.instance.stop()
    assert (shop.machine.data / "pg_wal" / segment).exists()
    shop.start()
    shop.configure(Phase.FAILED, store=reachable)
    assert not (shop.machine.data / "pg_wal" / segment).exists()
    shop.configure(settings={})
    shop.job(JobKind.ARCHIVE)
    assert len(shop.wait(bool).backups) == 1
    assert shop.sql("ann", "shop", "SELECT count(*) FROM t") == 2


def test_a_stalled_archive_is_not_fed(shop: LocalDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    """A moment gives up though no failure is counted, and a failed backup is not repeated until its log is archived."""
    shop.job(JobKind.ARCHIVE)
    shop.call(SetRoot(SECRET))
    archiver = shop.sql("postgres", "postgres", "SELECT pid FROM pg_stat_activity WHERE backend_type = 'archiver'")
    monkeypatch.setattr(backups, "STALL_S_MAX", 0.0)
    os.kill(archiver, signal.SIGSTOP)
    try:
        assert "can't be archived" in shop.job(JobKind.ARCHIVE, "failed").text
        shop.instance._backups.repository.run("stop")
        shop.job(JobKind.FULL_BACKUP, "failed")
        with pytest.raises(GuestError, match="waits until its log is archived"):
            shop.instance._backups.back_up_if_due(0)
    finally:
        os.kill(archiver, signal.SIGCONT)


def test_only_a_whole_export_is_imported(shop: LocalDaemon, make: Make, store: SecureStore, monkeypatch) -> None:
    """The copy has the users, their rights and the rows, whatever a database's owner has set."""
    monkeypatch.setattr(dumps, "PIECE_BYTES", 2000)
    monkeypatch.setattr(dumps, "TRY_COUNT", 1)
    monkeypatch.setattr(dumps, "RETRY_S", 0.0)
    shop.call(SetRoot(SECRET))
    for setting in ("default_transaction_read_only = on", "role = ann"):
        shop.sql("postgres", "postgres", f"ALTER DATABASE shop SET {setting}")
    name, bucket = shop.job(JobKind.EXPORT).id, shop.wanted.bucket
    copy = make(Source("import", bucket, "repo", name=name))
    copy.configure(bucket="")
    copy.sql("postgres", "postgres", "ALTER DATABASE shop RESET ALL")
    assert copy.sql("ann", "shop", "INSERT INTO t DEFAULT VALUES RETURNING n") == 2
    refuses(copy, "ann", "postgres", "permission denied")

    key, repository = f"repo/exports/{name}.000001.gz", shop.instance._backups.repository
    whole = store.s3.get_object(Bucket=bucket, Key=key)["Body"].read()
    dumps.export(repository, name)
    for body, words in ((whole, "replaced"), (whole[:-20], "damaged")):
        store.s3.put_object(Bucket=bucket, Key=key, Body=body)
        with pytest.raises(GuestError, match=words):
            list(dumps._pieces(repository, name))
    store.s3.delete_object(Bucket=bucket, Key=key)
    assert not make(Source("import", bucket, "repo", name=name)).configure(Phase.FAILED).has_data


def test_an_export_uploads_only_what_it_has(shop: LocalDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    """No transfer waits for the dump, and one that fails is repeated. A dump that fails leaves no last piece."""
    monkeypatch.setattr(dumps, "RETRY_S", 0.0)
    repository, command = shop.instance._backups.repository, pgbackrest.Repository.command
    errors = {"repo-put": ("false",), "repo-get": ("false",)}

    def fail_once(self, *arguments):
        return (arguments[-1].endswith(".gz") and errors.pop(arguments[0], ())) or command(self, *arguments)

    monkeypatch.setattr(pgbackrest.Repository, "command", fail_once)
    with connect(shop.machine, "shop") as holder, monkeypatch.context() as briefly:
        holder.query("BEGIN; LOCK public.t")
        briefly.setattr(dumps, "LOCK_WAIT_MS", 100)
        failure = shop.job(JobKind.EXPORT, "failed").text
        assert "pg_dumpall failed in database shop: a table stayed locked" in failure
        assert '"public"."t"' in failure
    assert "repo-put" in errors
    assert b"CREATE TABLE" in b"".join(dumps._pieces(repository, shop.job(JobKind.EXPORT).id))
    assert not errors


def test_a_failed_export_does_not_read_the_rest_of_the_dump(shop: LocalDaemon, monkeypatch) -> None:
    """pg_dump outlives pg_dumpall."""
    shop.sql("ann", "shop", "CREATE TABLE wide AS SELECT repeat('x', 1000000) FROM generate_series(1, 60)")
    monkeypatch.setattr(dumps, "PIECE_BYTES", 100_000)
    monkeypatch.setattr(dumps, "_put", Mock(side_effect=GuestError("the store is away")))
    tracemalloc.start()
    try:
        assert "away" in shop.job(JobKind.EXPORT, "failed").text
        assert tracemalloc.get_traced_memory()[1] < 30 << 20
    finally:
        tracemalloc.stop()
