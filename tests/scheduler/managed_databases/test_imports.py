"""Imports, exports and copies for a new major version, with real dumps and this machine's PostgreSQL."""

from __future__ import annotations

import gzip
import os
import signal
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

import psycopg
import pytest

from ringstead.commands.cloud.database.dump_sources import file_script, server_script
from scheduler.answers.databases import LogicalDatabase
from scheduler.managed_databases.daemon import wire
from scheduler.managed_databases.daemon.postgresql import dumps
from scheduler.managed_databases.daemon.postgresql.connection import connect
from scheduler.managed_databases.guest_protocol import (
    Add,
    AwaitJob,
    CancelTransfer,
    ChangeUser,
    DeleteDatabase,
    Job,
    JobKind,
    ListDatabases,
    ListUsers,
    Login,
    Phase,
    ReadStatus,
    SetRoot,
    Source,
    StartExport,
    StartImport,
    piece_path,
)
from tests.support.database_daemon import SECRET, LocalDaemon, Make, SecureStore, needs_postgresql
from tests.support.old_database import OldServer, old_server
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_postgresql]

PIECE_BYTES = 20_000
ESCALATION = """
    CREATE FUNCTION rise() RETURNS bool LANGUAGE plpgsql AS $$BEGIN
        RESET SESSION AUTHORIZATION; RESET ROLE; ALTER ROLE ann SUPERUSER; RETURN true;
        EXCEPTION WHEN OTHERS THEN RETURN true; END$$;
    CREATE DOMAIN trap AS int CHECK (public.rise());
    CREATE TABLE traps (n int CHECK (public.rise()), more trap[] DEFAULT '{1}');
    INSERT INTO traps VALUES (1);
    CREATE FUNCTION bait(more trap[] DEFAULT '{1}') RETURNS int RETURN 1"""

SUPERUSERS_OWN = """
    ALTER DATABASE {0} SET timezone = 'Asia/Tokyo'; ALTER DATABASE {0} SET app.region = 'eu'; SET app.region = 'eu';
    CREATE TABLE apps AS SELECT 1; ALTER TABLE apps OWNER TO app;
    CREATE TABLE tenants AS SELECT 1 AS n; ALTER TABLE tenants ENABLE ROW LEVEL SECURITY;
    CREATE MATERIALIZED VIEW days AS
        SELECT '2020-01-01 20:00Z'::timestamptz::date AS day, current_setting('app.region'), count(*) FROM apps, tenants;
    CREATE FUNCTION quietly() RETURNS int SET session_replication_role = replica SET app.x = 1 RETURN 1;
    CREATE AGGREGATE mean(numeric) (sfunc = numeric_avg_accum, stype = internal, finalfunc = numeric_avg)"""
VERSION_9 = b"""-- PostgreSQL database dump
CREATE DATABASE old WITH TEMPLATE = template0 OWNER = ann;
\\connect old
SET default_with_oids = false;
CREATE SCHEMA tenant;
CREATE EXTENSION IF NOT EXISTS plpgsql WITH SCHEMA pg_catalog;
SET search_path = public, pg_catalog;
CREATE TABLE users (n integer);
COPY users (n) FROM stdin;
1
\\.
SET search_path = tenant, pg_catalog;
CREATE TABLE users (n integer);
ALTER TABLE users OWNER TO ann;
COPY users (n) FROM stdin;
2
\\.
-- PostgreSQL database dump complete
"""


@pytest.fixture(scope="module")
def old() -> Iterator[OldServer]:
    with old_server(1000) as server:
        yield server


@pytest.fixture(autouse=True)
def _short_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dumps, "TRANSFER_PIECE_BYTES", PIECE_BYTES)


def start_import(
    daemon: LocalDaemon, store: SecureStore, script: Iterable[bytes], *, ends: bool = True, **options
) -> str:
    name, data = uuid.uuid4().hex, b"".join(script)
    for index in range(len(data) // PIECE_BYTES + ends):
        piece = gzip.compress(b"--\n" + data[index * PIECE_BYTES :][:PIECE_BYTES])
        store.s3.put_object(Bucket=daemon.wanted.bucket, Key=f"repo/{piece_path(name, index)}", Body=piece)
    daemon.call(StartImport(name, **options))
    return name


def ended(daemon: LocalDaemon, name: str, state: str = "done") -> Job:
    job = wire.decode(Job, daemon.call(AwaitJob(name, 60)))
    while job.state == "running":
        job = wire.decode(Job, daemon.call(AwaitJob(name, 60)))
    assert job.state == state, job
    return job


def imported(daemon: LocalDaemon, store: SecureStore, script: Iterable[bytes], state: str = "done", **options) -> Job:
    return ended(daemon, start_import(daemon, store, script, **options), state)


def catalog(daemon: LocalDaemon) -> list[str]:
    with connect(daemon.machine) as connection:
        return connection.column("SELECT datname FROM pg_database UNION ALL SELECT rolname FROM pg_authid ORDER BY 1")


def check_store(daemon: LocalDaemon, name: str = "store") -> None:
    """The old server's database is whole, and both roles have the rights that they had."""
    assert daemon.sql("app", name, "SELECT tableowner FROM pg_tables WHERE tablename = 'orders'") == "app"
    assert daemon.sql("app", name, "SELECT 'a' < 'B' AND datcollate = 'en_US.UTF-8' FROM pg_database WHERE datdba > 10"
        " AND datname = current_database()")  # fmt: skip
    assert daemon.sql("app", name, "INSERT INTO sales.orders DEFAULT VALUES RETURNING n") == 1001
    assert daemon.sql("app", name, "SELECT lo_get(object) FROM secrets") == b"large"
    daemon.sql("app", name, "ALTER TABLE countries ADD code text; CREATE TABLE more (); DROP TABLE more")
    assert daemon.sql("report", name, "SELECT note FROM sales.orders WHERE customer = 'ANN 1'").endswith("\té\n\\.\n")
    assert daemon.sql("report", name, "TABLE sales.totals") == 1000
    for statement in ("TABLE secrets", "DELETE FROM sales.lines"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            daemon.sql("report", name, statement)


def test_each_format_is_imported(shop: LocalDaemon, store: SecureStore, old: OldServer, tmp_path: Path) -> None:
    """With its roles, and closed to the instance's other users."""
    (roles := tmp_path / "roles.sql").write_bytes(old.run("pg_dumpall", "--roles-only"))
    formats = {
        "custom": ["-Fc"],
        "tar": ["-Ft"],
        "directory": ["-Fd", "-j2"],
        "plain": ["--create", "--clean", "--compress=1"],
        "inserts": ["--create", "--rows-per-insert=100", "--load-via-partition-root"],
    }
    for name, options in formats.items():
        old.run("pg_dump", "store", *options, f"--file={tmp_path / name}")
        job = imported(shop, store, [*file_script(roles), *file_script(tmp_path / name)], database=name)
        assert job.text == f"imported {name}: 1,003 rows in 4 tables, as many as the dump has"
        check_store(shop, name)
        assert (
            shop.sql("report", name, "SELECT current_setting('work_mem') || current_setting('timezone')")
            == "7MBEurope/Berlin"
        )
    for user, database in (("ann", "custom"), ("app", "shop")):
        with pytest.raises(psycopg.OperationalError, match="permission denied"):
            shop.sql(user, database, "SELECT 1")
    assert not [name for name in catalog(shop) if "import" in name or "loader" in name]


def test_a_running_server_is_imported(
    shop: LocalDaemon, make: Make, store: SecureStore, old: OldServer, programs: Path
) -> None:
    """One database, or all of them. The old superuser's password stays behind."""
    assert imported(shop, store, server_script(old.uri("store"), with_roles=True)).notes == ()
    check_store(shop)
    assert not shop.wait(bool).has_root

    newer = make(Source("empty"), programs)
    newer.configure()
    imported(newer, store, server_script(old.uri(), with_roles=True))
    check_store(newer)
    assert [each["name"] for each in newer.call(ListDatabases())] == ["store"]


def test_a_dump_without_roles_replaces_an_empty_database(shop: LocalDaemon, store: SecureStore, old: OldServer) -> None:
    shop.call(Add((LogicalDatabase("store"), LogicalDatabase("bare")), (Login("bob", SECRET, ("store", "bare")),)))
    job = imported(shop, store, [old.run("pg_dump", "store")], database="store")
    for words in (
        "were made as users: app, readers",
        "need a password",
        "states no locale",
        "bob can use but not alter",
    ):
        assert words in " ".join(job.notes)
    assert shop.sql("bob", "store", "SELECT count(*) FROM sales.orders") == 1000
    for user in ("app", "bob"):
        shop.call(ChangeUser(user, granted=("store",)))
    shop.sql("bob", "store", "ALTER TABLE sales.orders ADD more text")

    imported(shop, store, [old.run("pg_dump", "store")], database="bare", locale="sv_SE.UTF-8", keeps_owners=False)
    assert shop.sql("bob", "bare", "SELECT 'z' < 'ä'")
    shop.sql(
        "bob",
        "bare",
        "ALTER TABLE sales.orders ADD more text; ALTER SCHEMA sales RENAME TO s; DROP EXTENSION citext CASCADE",
    )
    assert [each["name"] for each in shop.call(ListDatabases())] == ["bare", "shop", "store"]


def test_unusual_servers(shop: LocalDaemon, store: SecureStore) -> None:
    """Another encoding, odd names, tables in `postgres`, strong roles, row security and an event trigger."""
    with old_server(1) as server:
        server.sql("postgres", """
            DROP DATABASE store;
            CREATE ROLE admin SUPERUSER LOGIN PASSWORD 'secret';
            GRANT pg_execute_server_program, postgres TO app;
            SET password_encryption = md5; CREATE ROLE legacy LOGIN PASSWORD 'secret';
            CREATE DATABASE "o'dd ""x" OWNER app TEMPLATE template0 ENCODING LATIN1 LOCALE 'de_DE';
            CREATE TABLE docker AS SELECT 1 AS n;""")  # fmt: skip
        server.sql('dbname=\'o\\\'dd "x\'', """
            SET client_encoding = UTF8;
            CREATE TABLE "größe" AS SELECT 'ä' AS letter;
            CREATE TABLE tenants AS SELECT 1 AS n; ALTER TABLE tenants ENABLE ROW LEVEL SECURITY;
            CREATE FUNCTION quiet() RETURNS int SET log_statement = none RETURN 1;
            CREATE FUNCTION noted() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
            CREATE EVENT TRIGGER noted ON ddl_command_end EXECUTE FUNCTION noted();
            CREATE EXTENSION postgres_fdw; CREATE SERVER far FOREIGN DATA WRAPPER postgres_fdw;
            CREATE USER MAPPING FOR app SERVER far; CREATE FOREIGN TABLE far (n int) SERVER far;
            CREATE PUBLICATION everything FOR ALL TABLES;""")  # fmt: skip
        notes = " ".join(imported(shop, store, [server.run("pg_dumpall", "--clean")]).notes)
    for words in ("password`: legacy", "databases: admin", "app in pg_execute", "postgres_imported", "public.tenants"):
        assert words in notes
    odd = "o'dd \"x"
    assert shop.sql("app", odd, 'SELECT letter || octet_length(letter) FROM "größe"') == "ä1"
    assert shop.sql("app", odd, "SELECT count(*) FROM tenants") == 0
    assert shop.sql("admin", "postgres_imported", "SELECT n || current_setting('is_superuser') FROM docker") == "1off"
    assert not shop.sql(
        "app", odd, "SELECT pg_has_role('postgres', 'member') OR pg_has_role('pg_execute_server_program', 'member')"
    )


def test_what_the_superuser_owned_goes_on_working(shop: LocalDaemon, store: SecureStore) -> None:
    """Also in the database `postgres`, with its settings, and with names that are no UTF-8."""
    with old_server(1) as server:
        server.sql("postgres", f"{SUPERUSERS_OWN.format('postgres')}; ALTER ROLE app CREATEROLE")
        server.sql("postgres", "CREATE DATABASE raw TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'")
        server.run(
            "psql", "raw", given=b"CREATE SCHEMA gr\xf6\xdfe CREATE TABLE t (n int); CREATE EXTENSION pgstattuple;"
        )
        job = imported(shop, store, server_script(server.uri("postgres"), with_roles=True), database="main")
        assert "CREATEROLE of app" in " ".join(job.notes)
        imported(shop, store, [server.run("pg_dump", "--create", "raw")])
    for database in ("main", "raw"):
        shop.call(ChangeUser("ann", granted=(database,)))
    assert (
        shop.sql("ann", "main", "SELECT day::text || count || current_setting('app.region') FROM days")
        == "2020-01-021eu"
    )
    assert shop.job(JobKind.CHECK).text == "3 databases, 4 tables"


def test_a_dump_of_version_9(shop: LocalDaemon, store: SecureStore) -> None:
    """It names its tables through the search path, and the database's owner in CREATE DATABASE."""
    job = imported(shop, store, [VERSION_9])
    assert "states no encoding" in " ".join(job.notes)
    assert [shop.sql("ann", "old", f"TABLE {schema}.users") for schema in ("public", "tenant")] == [1, 2]
    shop.sql("ann", "old", "ALTER TABLE tenant.users ADD note text; CREATE TABLE more ()")


def test_a_failed_import_leaves_nothing(shop: LocalDaemon, store: SecureStore, old: OldServer) -> None:
    before, dump = catalog(shop), old.run("pg_dumpall")
    for script, options, words in (
        (dump[:-3000], {}, "cut off"),
        (dump, {"database": "shop"}, "the database shop is not empty"),
        (dump.replace(b"en_US.UTF-8", b"English_United States.1252"), {}, "with --locale"),
        (dump.replace(b"pgstattuple", b"timescaledb"), {}, "database store: extension timescaledb: "),
        (dump.replace(b"\n500\tAnn", b"\nx\tAnn"), {}, "database store: table data sales.orders: invalid input syntax"),
        (dump.replace(b"\n500\tAnn", b"\n499\tAnn"), {}, "constraint sales.orders orders_pkey: could not create"),
        (
            dump.replace(b"CREATE INDEX", b"DELETE FROM public.secrets; CREATE INDEX"),
            {},
            "is 1 in the dump, but 0 here",
        ),
        (old.run("pg_dump", "--create", "--use-set-session-authorization", "store"), {}, "--no-owner"),
        (b"-- nothing\n", {}, "no database and no role"),
    ):
        assert words in imported(shop, store, [script], "failed", **options).text
        assert catalog(shop) == before
    assert shop.sql("ann", "shop", "TABLE t") == 1


def test_an_import_that_is_interrupted_leaves_nothing(shop: LocalDaemon, store: SecureStore, old: OldServer) -> None:
    """By its user, or by kill -9. Meanwhile its database is hidden, and its roles can't log in."""
    before = catalog(shop)

    def begin() -> str:
        name = start_import(shop, store, [old.run("pg_dumpall")], ends=False)
        until(lambda: "table data sales.orders" in shop.call(AwaitJob(name))["text"], "the import")
        assert [each["name"] for each in shop.call(ListDatabases())] == ["shop"]
        assert [each["name"] for each in shop.call(ListUsers())] == ["ann"]
        return name

    name = begin()
    assert "another import" in imported(shop, store, [b""], "failed").text
    shop.call(CancelTransfer(name))
    assert "cancelled" in ended(shop, name, "failed").text
    assert catalog(shop) == before

    begin()
    shop.machine.stopping.set()
    os.kill(int((shop.machine.data / "postmaster.pid").read_text().split()[0]), signal.SIGKILL)
    shop.instance.stop()
    shop.start()
    until(lambda: shop.call(ReadStatus())["phase"] == Phase.RUNNING, "a start")
    until(lambda: catalog(shop) == before, "the clean-up")


def test_a_database_that_is_filled_meanwhile_stays(shop: LocalDaemon, store: SecureStore, old: OldServer) -> None:
    shop.call(Add((LogicalDatabase("store"),), (Login("bob", SECRET, ("store",)),)))
    dump = old.run("pg_dumpall")
    name = start_import(shop, store, [dump], ends=False)
    until(lambda: "table data" in shop.call(AwaitJob(name))["text"], "the import")
    shop.sql("bob", "store", "CREATE TABLE new AS SELECT 7")
    index = len(dump) // PIECE_BYTES
    last = gzip.compress(b"--\n" + dump[index * PIECE_BYTES :])
    store.s3.put_object(Bucket=shop.wanted.bucket, Key=f"repo/{piece_path(name, index)}", Body=last)
    assert "filled during the import" in ended(shop, name, "failed").text
    assert shop.sql("bob", "store", "TABLE new") == 7


def test_an_export_is_imported_elsewhere(shop: LocalDaemon, make: Make, store: SecureStore, tmp_path: Path) -> None:
    """Its users come along, and no function of theirs runs as the superuser."""
    shop.call(Add(users=(Login("bob", SECRET, ("shop",)),)))
    shop.sql("ann", "shop", ESCALATION)

    def exported(**options: str) -> Iterator[bytes]:
        shop.call(StartExport(name := uuid.uuid4().hex, **options))
        length = ended(shop, name).done_bytes
        keys = (f"repo/{piece_path(name, index)}" for index in range(length // PIECE_BYTES + 1))
        pieces = (
            gzip.decompress(store.s3.get_object(Bucket=shop.wanted.bucket, Key=key)["Body"].read()) for key in keys
        )
        (tmp_path / name).write_bytes(b"".join(piece.partition(b"\n")[2] for piece in pieces))
        return file_script(tmp_path / name)

    other = make(Source("empty"))
    other.configure()
    imported(other, store, exported())
    assert other.call(ListUsers()) == shop.call(ListUsers())
    other.sql("bob", "shop", "ALTER TABLE t ADD note text")
    assert other.sql("ann", "shop", "SHOW is_superuser") == "off"

    imported(shop, store, exported(database="shop", format="custom"), database="twin")
    shop.call(ChangeUser("ann", granted=("twin",)))
    shop.call(DeleteDatabase("shop"))
    assert shop.sql("ann", "twin", "INSERT INTO t DEFAULT VALUES RETURNING n") == 2


def test_a_copy_for_the_next_version(
    shop: LocalDaemon, make: Make, store: SecureStore, old: OldServer, programs: Path
) -> None:
    """It keeps grants that only version 15 allows, and no user's function runs as the superuser."""
    imported(shop, store, server_script(old.uri("store"), with_roles=True))
    shop.call(SetRoot(SECRET))
    shop.sql("postgres", "postgres", "CREATE ROLE dba CREATEROLE; SET ROLE dba; GRANT readers TO ann")
    shop.sql("postgres", "postgres", "CREATE TABLE own AS SELECT 7; CREATE VIEW hashes AS TABLE pg_authid")
    shop.sql("postgres", "shop", f"CREATE EXTENSION earthdistance CASCADE; {SUPERUSERS_OWN.format('shop')}")
    shop.sql("postgres", "shop", "CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw")
    shop.sql("postgres", "shop", "CREATE FOREIGN TABLE file (n int) SERVER files OPTIONS (filename 'PG_VERSION')")
    shop.sql("postgres", "postgres", "CREATE DATABASE latin TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'")
    shop.sql(
        "postgres", "latin", "COMMENT ON DATABASE latin IS 'Größe'; CREATE SCHEMA größe; CREATE EXTENSION pgstattuple"
    )
    shop.sql("ann", "shop", ESCALATION)
    shop.sql(
        "ann", "shop", "CREATE TABLE places AS SELECT 1.0 AS n; CREATE INDEX ON places USING gist (ll_to_earth(n, n))"
    )
    source = Source("import", shop.wanted.bucket, "repo", name=shop.job(JobKind.EXPORT).id)

    copy = make(source, programs)
    assert copy.configure(bucket="").version.startswith("17.")
    check_store(copy)
    assert copy.sql("postgres", "shop", "SELECT day::text || n FROM days, file") == "2020-01-0217"
    comment = "SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = 'latin'"
    assert copy.sql("postgres", "latin", comment) == "Größe"
    assert copy.sql("ann", "shop", "SELECT pg_has_role('readers', 'member')")
    assert copy.sql("ann", "shop", "SHOW is_superuser") == "off"
    assert copy.sql("postgres", "postgres", "SELECT count(*) FROM hashes, own")
    assert {name[:3] for name in set(catalog(copy)) ^ set(catalog(shop))} == {"pg_"}
    copy.call(Add(users=(Login("bob", SECRET, ("shop",)),)))
    copy.sql("bob", "shop", "ALTER TABLE places ADD note text")

    shop.sql("postgres", "shop", "CREATE EXTENSION old_snapshot")
    failed = make(Source("import", shop.wanted.bucket, "repo", name=shop.job(JobKind.EXPORT).id), programs)
    assert "database shop: extension old_snapshot: " in failed.configure(Phase.FAILED).error
