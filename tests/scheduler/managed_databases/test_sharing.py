"""A database's users have all rights in it, on this machine's PostgreSQL."""

from __future__ import annotations

import subprocess

import psycopg
import pytest

from scheduler.managed_databases.daemon.postgresql.connection import connect
from scheduler.managed_databases.guest_protocol import Add, ChangeUser, DeleteUser, Login, SetRoot
from tests.support.database_daemon import PROGRAMS, SECRET, LocalDaemon, needs_postgresql
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_postgresql]

OBJECTS = """
    CREATE SCHEMA {0};
    CREATE TYPE {0}.mood AS ENUM ('a');
    CREATE TYPE {0}.pair AS (a int, b int);
    CREATE DOMAIN {0}.small AS int;
    CREATE TABLE {0}.t (n serial PRIMARY KEY, m int GENERATED ALWAYS AS IDENTITY);
    CREATE TABLE {0}.parted (n int) PARTITION BY LIST (n);
    CREATE TABLE {0}.part PARTITION OF {0}.parted DEFAULT;
    SELECT 1 AS n INTO {0}.selected;
    CREATE SEQUENCE {0}.numbers;
    CREATE VIEW {0}.v AS SELECT 1;
    CREATE MATERIALIZED VIEW {0}.m AS SELECT 1;
    CREATE FUNCTION {0}.f() RETURNS int RETURN 1;
    CREATE AGGREGATE {0}.tally(*) (sfunc = int8inc, stype = int8, initcond = 0);
    CREATE STATISTICS {0}.s ON n, m FROM {0}.t"""
CHANGES = """
    ALTER TYPE {0}.mood ADD VALUE 'b';
    ALTER TYPE {0}.pair ADD ATTRIBUTE c int;
    ALTER DOMAIN {0}.small SET NOT NULL;
    INSERT INTO {0}.t DEFAULT VALUES;
    ALTER TABLE {0}.t ADD note text;
    CREATE INDEX ON {0}.parted (n);
    ALTER TABLE {0}.selected ADD note text;
    ALTER SEQUENCE {0}.numbers RESTART;
    ALTER SEQUENCE {0}.t_n_seq RESTART;
    CREATE OR REPLACE VIEW {0}.v AS SELECT 2;
    REFRESH MATERIALIZED VIEW {0}.m;
    CREATE OR REPLACE FUNCTION {0}.f() RETURNS int RETURN 2;
    ALTER AGGREGATE {0}.tally(*) RENAME TO other;
    ALTER STATISTICS {0}.s RENAME TO other;
    COMMENT ON SCHEMA {0} IS 'mine'"""


def owner_of(shop: LocalDaemon, table: str) -> str:
    return shop.sql("ann", "shop", f"SELECT relowner::regrole::text FROM pg_class WHERE oid = '{table}'::regclass")


def test_each_user_alters_what_anybody_has_made(shop: LocalDaemon) -> None:
    """Whether it was made before or after the grant. No dump shows how."""
    shop.call(SetRoot(SECRET))
    shop.sql("postgres", "shop", OBJECTS.format("restored"))
    shop.sql("ann", "shop", CHANGES.format("restored"))
    shop.sql("ann", "shop", OBJECTS.format("earlier"))
    assert owner_of(shop, "earlier.t") == "ann"

    shop.call(Add(users=(Login("bob", SECRET, ("shop",)),)))
    shop.sql("ann", "shop", OBJECTS.format("later"))
    for schema in ("earlier", "later"):
        shop.sql("bob", "shop", CHANGES.format(schema))
    shop.sql("bob", "shop", "CREATE TEMP TABLE scratch (n serial); CREATE EXTENSION hstore")
    assert shop.sql("bob", "shop", "SELECT current_user") == "bob"

    login = ("-h", "127.0.0.1", "-p", str(shop.port), "-U", "bob", "shop")
    dump = subprocess.check_output([PROGRAMS / "pg_dump", *login], env={"PGPASSWORD": "secret"})
    assert b"ringstead_share" not in dump
    shop.call(DeleteUser("bob"))


def test_what_must_keep_its_owner(shop: LocalDaemon) -> None:
    """Row security still binds the other users, a superuser's definer keeps its rights, and a guest keeps its table."""
    shop.call(SetRoot(SECRET))
    shop.call(Add(users=(Login("guest", SECRET),)))
    shop.sql("ann", "shop", "GRANT CONNECT ON DATABASE shop TO guest; GRANT CREATE ON SCHEMA public TO guest")
    shop.sql("guest", "shop", "CREATE TABLE guests AS SELECT 1 AS n")
    secured = "CREATE TABLE {0} (n serial); INSERT INTO {0} DEFAULT VALUES; ALTER TABLE {0} ENABLE ROW LEVEL SECURITY"
    shop.sql("ann", "shop", secured.format("earlier"))
    definer = "CREATE FUNCTION roles() RETURNS int8 SECURITY DEFINER RETURN (SELECT count(*) FROM pg_authid)"
    shop.sql("postgres", "shop", f"{definer}; CREATE VIEW hashes AS TABLE pg_authid")
    shop.sql("ann", "shop", "CREATE VIEW counted AS SELECT count(*) FROM earlier")
    shop.sql(
        "ann", "shop", "CREATE FUNCTION counted() RETURNS int8 SECURITY DEFINER RETURN (SELECT count(*) FROM earlier)"
    )

    shop.call(Add(users=(Login("bob", SECRET, ("shop",)),)))
    shop.sql("ann", "shop", secured.format("later"))
    for table in ("earlier", "later"):
        assert [shop.sql(user, "shop", f"SELECT count(*) FROM {table}") for user in ("ann", "bob")] == [1, 0]
        assert shop.sql("bob", "shop", f"SELECT nextval('{table}_n_seq')") == 2
    assert shop.sql("bob", "shop", "SELECT roles()")
    assert owner_of(shop, "guests") == "guest"
    assert shop.sql("bob", "shop", "TABLE guests") == 1
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        shop.sql("guest", "shop", "TABLE t")
    assert shop.sql("bob", "shop", "SELECT count + counted() FROM counted") == 2
    assert shop.sql("postgres", "shop", "SELECT count(*) FROM hashes")
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        shop.sql("bob", "shop", "TABLE hashes")
    shop.call(DeleteUser("ann"))
    assert shop.sql("bob", "shop", "SELECT count(*) FROM later") == 0


def test_a_table_in_use_is_handed_over_later(shop: LocalDaemon) -> None:
    with connect(shop.machine, "shop") as reader:
        reader.query("BEGIN; TABLE public.t")
        shop.call(Add(users=(Login("bob", SECRET, ("shop",)),)))
        assert shop.sql("bob", "shop", "TABLE t") == 1
        assert owner_of(shop, "t") == "ann"
    until(lambda: owner_of(shop, "t") != "ann", "the hand-over")
    shop.sql("bob", "shop", "ALTER TABLE t ADD note text")


def test_the_tables_of_a_user_who_has_left_stay_usable(shop: LocalDaemon) -> None:
    shop.call(ChangeUser("ann", revoked=("shop",)))
    shop.call(Add(users=(Login("bob", SECRET, ("shop",)),)))
    shop.sql("bob", "shop", "ALTER TABLE t ADD note text")
