"""An instance on three machines survives its host, a dropped table, and its own deletion."""

from __future__ import annotations

import itertools
import json
import threading
import time
from contextlib import suppress

import psycopg
import pytest

from tests.databases.client import SMALL, Client, set_up
from tests.nodes.cloud_site import open_cloud_site
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only, pytest.mark.timeout(3600)]

ROWS = "SELECT number FROM numbers ORDER BY number"


class Writer(threading.Thread):
    """Commits numbered rows one by one, and connects again after an error."""

    def __init__(self, client: Client, instance: dict) -> None:
        super().__init__(daemon=True)
        self.client, self.instance, self.acknowledged, self.ended = client, instance, [], threading.Event()

    def run(self) -> None:
        numbers = itertools.count()
        while not self.ended.wait(0.5):
            with suppress(psycopg.OperationalError), self.client.connect(self.instance) as connection:
                while not self.ended.wait(0.02):
                    connection.execute("INSERT INTO numbers VALUES (%s)", (number := next(numbers),))
                    self.acknowledged.append(number)

    def await_more(self, count: int) -> None:
        wanted = len(self.acknowledged) + count
        until(lambda: len(self.acknowledged) >= wanted, "rows are committed", timeout_s=600)


def test_no_acknowledged_row_is_lost(tmp_path) -> None:
    """Its machine loses power during commits. Then a dropped table is restored, and then the deleted instance."""
    with open_cloud_site() as site:
        node = site.nodes[0]
        set_up(node)
        shop = json.loads(node(f"database create shop {SMALL} --wait --json"))
        client = Client(site.hosts.switch.namespaces.pid, tmp_path, shop["login"])
        client.column(shop, "CREATE TABLE numbers (number integer PRIMARY KEY)")
        until(lambda: node.json("database show shop")["repository"]["latest_s"], "the first backup", poll_s=5)
        assert node.json("database show shop")["survives_host"]

        (writer := Writer(client, shop)).start()
        writer.await_more(100)
        lost = next(each for each in site.nodes if each.guests())
        lost.power_cut()
        began_s, node = time.monotonic(), site.nodes[lost.number % 3]
        writer.await_more(100)
        print(f"commits went on after {time.monotonic() - began_s:.0f} s")
        writer.ended.set()
        writer.join()
        rows = client.column(shop, ROWS)
        assert {*writer.acknowledged} <= {*rows}

        (moment,) = client.column(shop, "SELECT clock_timestamp()::text")
        client.column(shop, "DROP TABLE numbers")
        until(lambda: (node.json("database show shop") or {}).get("is_healthy"), "it is seen again", poll_s=5)
        before = json.loads(node(f"database restore shop --to '{moment}' --as before --public --wait --json"))
        assert client.column(before, ROWS) == rows
        assert "choose a moment from" in node("database restore shop --to '2001-01-01 00:00' --as early", 2)
        node("database delete before --force --wait")

        client.column(shop, "CREATE TABLE last AS SELECT 'words' AS text")
        node("database delete shop --wait")
        again = json.loads(node("database restore shop --as again --public --wait --json"))
        assert client.column(again, "SELECT text FROM last") == ["words"]
        assert client.column(again, "SELECT to_regclass('numbers')") == [None]

        secret = shop["login"]["password"].encode()
        files = [path for each in site.nodes for path in each.state.glob("logs/*")]
        assert files
        assert not [path for path in files if secret in path.read_bytes()]
