"""A database is moved in, used, dropped, restored, and copied to the next major version, with real guests."""

from __future__ import annotations

import json
import time

import psycopg
import pytest

from tests.databases.client import SMALL, Client, set_up
from tests.nodes.cloud_site import open_cloud_site
from tests.support.guest import built
from tests.support.hosts import needs_hosts
from tests.support.old_database import old_server
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(3600)]

ROW_COUNT = 100_000
DIGEST = "SELECT md5(string_agg(n || customer || note, '' ORDER BY n)) FROM sales.orders"


def test_a_database_moves_in_and_on(tmp_path) -> None:
    """It has two users, three extensions, the locale en_US.UTF-8 and 100,000 rows."""
    if not (next_image := built("postgresql-17.qcow2")).is_file():
        pytest.skip("the image of version 17 is missing: run `make build/postgresql-17.qcow2`")
    with old_server(ROW_COUNT) as old:
        (tmp_path / "roles.sql").write_bytes(old.run("pg_dumpall", "--roles-only"))
        old.run("pg_dump", "--format=directory", f"--file={tmp_path}/store", "store")
        digest = old.run("psql", "-XAtc", DIGEST, "store").decode().strip()

    with open_cloud_site() as site:
        node = site.nodes[0]
        app, report = (
            Client(
                site.hosts.switch.namespaces.pid, tmp_path, {"database": "store", "user": user, "password": "secret"}
            )
            for user in ("app", "report")
        )

        def check(instance: dict) -> None:
            assert report.column(instance, DIGEST) == [digest]
            assert report.column(instance, "SELECT count(*) FROM sales.orders WHERE customer = 'ANN 1'") == [1000]
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                report.column(instance, "DELETE FROM sales.lines")
            extensions = app.column(instance, "SELECT extname FROM pg_extension ORDER BY 1")
            assert extensions == ["citext", "pg_trgm", "pgstattuple", "plpgsql"]
            assert app.column(instance, "SELECT word FROM unnest('{B,a}'::text[]) AS word ORDER BY 1") == ["a", "B"]
            app.column(instance, "ALTER TABLE sales.orders ADD more text; ALTER TABLE sales.orders DROP more")

        def built_by(line: str) -> dict:
            """It polls, because a restore in two passes can outlast the deadline of one command."""
            name = json.loads(node(f"database {line} --json"))["record"]["name"]

            def is_built() -> bool:
                return node.json(f"database show {name}")["record"]["state"] != "building"

            until(is_built, f"the build of {name}", poll_s=15, timeout_s=1500)
            return json.loads(node(f"database show {name} --wait --json"))

        set_up(node)
        shop = built_by(f"create shop {SMALL} --empty")
        until(lambda: node.json("database show shop")["repository"]["latest_s"], "the first backup", poll_s=5)
        printed = node(f"database import shop {tmp_path}/roles.sql {tmp_path}/store")
        assert "imported store: 100,003 rows in 4 tables" in printed
        assert "en_US.UTF-8" in node("database db list shop")
        check(shop)

        node(f"database export shop {tmp_path}/store.dump --database store")
        assert "100,003 rows" in node(f"database import shop {tmp_path}/store.dump --database twin")

        app.column(shop, "CREATE TABLE last AS SELECT 'words' AS text")
        (moment,) = app.column(shop, "SELECT clock_timestamp()::text")
        node("database db delete shop store --yes")
        dropped_s = time.time()
        until(
            lambda: node.json("database show shop")["repository"]["latest_s"] > dropped_s,
            "the archive",
            poll_s=5,
            timeout_s=600,
        )
        before = built_by(f"restore shop --to '{moment}' --as before --public")
        check(before)
        node("database delete shop --force --wait")

        node(f"database image --file {next_image} --version 17.0")
        newer = built_by("upgrade before --version 17 --as newer")
        assert app.column(newer, "SHOW server_version")[0].startswith("17.")
        assert app.column(newer, "SELECT text FROM last") == ["words"]
        check(newer)
        assert "rows in 9 tables are as in the export" in node("database log newer")
