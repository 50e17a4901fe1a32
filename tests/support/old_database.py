"""A PostgreSQL server such as people move in from, with the habits of real applications."""

from __future__ import annotations

import os
import pwd
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support.cluster import free_port
from tests.support.database_daemon import PROGRAMS

ROLES = """
    CREATE ROLE app LOGIN PASSWORD 'secret';
    CREATE ROLE readers;
    CREATE ROLE report LOGIN PASSWORD 'secret' IN ROLE readers;
    ALTER ROLE report SET work_mem = '7MB';
    CREATE DATABASE store OWNER app TEMPLATE template0 LOCALE 'en_US.UTF-8';
    ALTER DATABASE store SET timezone = 'Europe/Berlin';
"""
CONTENTS = """
    CREATE EXTENSION citext;
    CREATE EXTENSION pg_trgm;
    CREATE EXTENSION pgstattuple;
    CREATE TABLE countries AS SELECT 'Sweden' AS name;
    SET ROLE app;
    CREATE SCHEMA sales;
    CREATE FUNCTION twice(n int) RETURNS int IMMUTABLE BEGIN ATOMIC SELECT CASE WHEN true THEN 2 * n END; END;
    CREATE FUNCTION is_fine(n int) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RETURN twice(n) > 0; END$$;
    CREATE TABLE sales.orders (n serial PRIMARY KEY CHECK (is_fine(n)), customer citext, note text);
    INSERT INTO sales.orders (customer, note)
        SELECT 'Ann ' || n % 100, md5(n::text) || E'\\té\\n\\\\.\\n' FROM generate_series(1, {row_count}) AS n;
    CREATE INDEX ON sales.orders USING gin (note gin_trgm_ops) WHERE n < 1000;
    CREATE TABLE sales.lines (n int REFERENCES sales.orders, day date) PARTITION BY RANGE (day);
    CREATE TABLE sales.lines_rest PARTITION OF sales.lines DEFAULT;
    INSERT INTO sales.lines VALUES (1, '2026-01-01');
    CREATE MATERIALIZED VIEW sales.totals AS SELECT count(*) FROM sales.orders;
    CREATE TABLE secrets AS SELECT lo_from_bytea(0, 'large') AS object;
    COMMENT ON TABLE secrets IS 'it''s; private';
    GRANT USAGE ON SCHEMA sales TO readers;
    GRANT SELECT ON ALL TABLES IN SCHEMA sales TO readers;
"""


@dataclass(frozen=True)
class OldServer:
    folder: Path
    port: int

    def uri(self, database: str = "", user: str = "postgres") -> str:
        return f"postgresql://{user}:secret@127.0.0.1:{self.port}/{database}"

    def run(self, program: str, *arguments: object, given: bytes = b"") -> bytes:
        """The output of a client program, which logs in as the superuser."""
        login = {"PGHOST": str(self.folder), "PGPORT": str(self.port), "PGUSER": "postgres"}
        return subprocess.check_output([PROGRAMS / program, *map(str, arguments)], input=given, env=login)

    def sql(self, database: str, statements: str) -> None:
        self.run("psql", "-Xq", "--set=ON_ERROR_STOP=1", database, given=statements.encode())


@contextmanager
def old_server(row_count: int) -> Iterator[OldServer]:
    """Its database `store` belongs to the role `app`, and the role `report` may read the schema `sales`."""
    account = {} if os.getuid() else {"user": "postgres"}
    with tempfile.TemporaryDirectory(prefix="ringstead-old-") as name:
        if account:
            os.chown(name, pwd.getpwnam("postgres").pw_uid, -1)
        server = OldServer(Path(name), free_port())

        def run(program: str, *arguments: str) -> None:
            command = [PROGRAMS / program, "-D", "data", *arguments]
            subprocess.run(command, cwd=name, check=True, stdout=subprocess.DEVNULL, **account)

        run(
            "initdb",
            "-U",
            "postgres",
            "--auth-local=trust",
            "--auth-host=scram-sha-256",
            "--no-sync",
            "--locale=C.UTF-8",
        )
        run("pg_ctl", "-o", f"-k {name} -p {server.port} -h 127.0.0.1 -F", "-l", "log", "-w", "-t", "300", "start")
        try:
            server.sql("postgres", f"ALTER ROLE postgres PASSWORD 'secret'; {ROLES}")
            server.sql("store", CONTENTS.format(row_count=row_count))
            yield server
        finally:
            run("pg_ctl", "-m", "immediate", "stop")
