"""Real pgBackRest and PostgreSQL restore through a view, on loopback."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path

import pytest
import trio
import trustme

from proxy.http.listeners import open_listeners
from proxy.http.server import HttpServer
from tests.proxy.http.test_tls_socket import tls_of
from tests.proxy.s3.test_views import pages
from tests.support.repositories import BUCKET, repository
from tests.support.sizes import full_size_only

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), default=None)
pytestmark = [
    full_size_only,
    pytest.mark.slow,
    pytest.mark.skipif(not (PROGRAMS and shutil.which("pgbackrest") and os.geteuid() == 0), reason="needs pgBackRest"),
]


class Guest:
    """A PostgreSQL that listens only in its folder."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.port = folder, port

    def configure(self, client, path: str) -> None:
        key, folder = client.credentials, self.folder
        repo = {
            "type": "s3",
            "s3-endpoint": "127.0.0.1",
            "storage-port": self.port,
            "storage-verify-tls": "n",
            "s3-uri-style": "path",
            "s3-region": "us-east-1",
            "s3-bucket": BUCKET,
            "path": f"/{path}",
            "s3-key": key.access_key,
            "s3-key-secret": key.secret_key,
            "bundle": "y",
            "retention-full": 1,
        }
        lines = ["[global]", *(f"repo1-{name}={value}" for name, value in repo.items()), "compress-type=none"]
        lines += ["start-fast=y", "log-level-file=off", f"lock-path={folder}/lock", f"spool-path={folder}/spool"]
        lines += ["[db]", f"pg1-path={folder}/data", f"pg1-socket-path={folder}"]
        (folder / "pgbackrest.conf").write_text("\n".join(lines) + "\n")

    async def run(self, *command: str) -> str:
        settings = {"PGBACKREST_CONFIG": f"{self.folder}/pgbackrest.conf", "PGBACKREST_STANZA": "db"}
        settings |= {"PATH": f"{PROGRAMS}:/usr/bin:/bin", "PGHOST": str(self.folder), "PGDATA": f"{self.folder}/data"}
        done = await trio.run_process(
            command,
            user="postgres",
            cwd=self.folder,
            env=settings,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
        )
        assert done.returncode == 0, (command, done.stdout, done.stderr)
        return done.stdout.decode().strip()

    async def sql(self, text: str) -> str:
        return await self.run("psql", "-qAtc", text)

    async def start(self, options: str) -> None:
        options += f" -c listen_addresses= -c fsync=off -k {self.folder}"
        await self.run("pg_ctl", "-w", "-t", "300", "-l", "log", "-o", options, "start")

    async def erase(self) -> None:
        if (self.folder / "data/postmaster.pid").exists():
            await self.run("pg_ctl", "-m", "immediate", "stop")
        shutil.rmtree(self.folder / "data", ignore_errors=True)


async def test_a_restore_after_an_intruder_has_hidden_and_overwritten_everything():
    """The backup that it needs was also expired by pgBackRest. Uncompressed files are multipart uploads."""
    async with repository() as it, trio.open_nursery() as nursery:
        listeners = open_listeners("127.0.0.1", 0)
        await nursery.start(HttpServer(it.world.app.handle, tls=tls_of(trustme.CA())).serve, listeners)
        with tempfile.TemporaryDirectory() as folder:
            shutil.chown(folder, "postgres")
            guest = Guest(Path(folder), listeners[0].getsockname()[1])
            try:
                await _attack_and_restore(it, guest)
            finally:
                with trio.CancelScope(shield=True):
                    await guest.erase()
        nursery.cancel_scope.cancel()


async def _attack_and_restore(it, guest: Guest) -> None:
    guest.configure(it.guest, "repo")
    await guest.run("initdb", "-kN", "-A", "trust")
    await guest.start("-c archive_mode=on -c archive_command='pgbackrest archive-push %p'")
    await guest.run("pgbackrest", "stanza-create")
    await guest.sql("create table t as select n from generate_series(1, 1000) n")
    await guest.run("pgbackrest", "backup", "--type=full")
    await guest.sql("insert into t values (0)")
    moment_s = float(await guest.sql("select extract(epoch from clock_timestamp())"))
    target = await guest.sql(f"select to_timestamp({moment_s})")
    await guest.sql("drop table t")
    await guest.run("pgbackrest", "check")
    await it.write("moment", repr(moment_s).encode())
    await guest.run("pgbackrest", "backup", "--type=full")
    await guest.erase()

    for index, key in enumerate(await pages(it.guest, prefix="repo/")):
        for body in (b"garbage", None)[: 1 + index % 2]:
            await it.write(key.removeprefix("repo/"), body)
    assert await it.service.moments(it.record) == (moment_s, moment_s)
    view = await it.service.view(it.record, moment_s)
    guest.configure(await it.key("new", "", (BUCKET, view)), view)
    await guest.run("pgbackrest", "restore", "--type=time", f"--target={target}", "--target-action=promote")
    await guest.start("")
    while await guest.sql("select pg_is_in_recovery()") != "f":
        await trio.sleep(0.1)
    assert await guest.sql("select count(*) from t") == "1001"
