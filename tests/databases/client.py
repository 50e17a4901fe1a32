"""A PostgreSQL client outside the cloud, and the commands that give it an instance to connect to."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest

from scheduler.libvirt.network.namespaces import Namespace
from tests.support.first_hour import lines_of
from tests.support.guest import built

SMALL = "--flavor db --size 1G --network lan --allow 10.231.0.0/16 --public"


def set_up(ringstead: Callable[[str], object]) -> None:
    """The image, the flavor `db`, and the manual's network `lan` behind a router."""
    if not (image := built("postgresql.qcow2")).is_file():
        pytest.skip("the database image is missing: run `make build/postgresql.qcow2`")
    ringstead(f"database image --file {image} --version 15.0")
    ringstead("flavor create db --memory 512M --vcpus 1 --disk 1G")
    for line in lines_of("docs/start/first-server.md", "A private network")[:3]:
        ringstead(line.removeprefix("ringstead "))


@dataclass
class Client:
    """It connects from the network namespace of the process `pid`, and verifies the instance's certificate."""

    pid: int
    folder: Path
    login: dict[str, str]

    def connect(self, instance: dict) -> psycopg.Connection:
        """`instance` is what `database show --json` prints."""
        (authority := self.folder / "authority.pem").write_text(instance["record"]["certificate"])

        def inside() -> psycopg.Connection:
            with Namespace(f"/proc/{self.pid}/ns/net").entered():
                return psycopg.connect(
                    host=instance["public_address"],
                    dbname=self.login["database"],
                    user=self.login["user"],
                    password=self.login["password"],
                    sslmode="verify-full",
                    sslrootcert=str(authority),
                    connect_timeout=30,
                    tcp_user_timeout=15_000,
                    keepalives_idle=5,
                    keepalives_interval=2,
                    autocommit=True,
                )

        with ThreadPoolExecutor(1) as pool:
            return pool.submit(inside).result()

    def column(self, instance: dict, query: str) -> list:
        """The first column of a statement's rows, if it has any."""
        with self.connect(instance) as connection:
            cursor = connection.execute(query)
            return [row[0] for row in cursor] if cursor.description else []
