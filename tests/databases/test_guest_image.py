"""The image of database guests in plain QEMU, without a controller: what only a real volume and kernel can show."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from scheduler.answers.databases import LogicalDatabase
from scheduler.managed_databases.guest_protocol import Add, JobKind, Login, Phase, ReadLog, ReadStatus, SetRoot, Source
from scheduler.managed_databases.postgresql import MODULES, verifier
from tests.support.database_daemon import TIMEOUT_S, QemuDaemon, secure_store
from tests.support.guest import built
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(3600), full_size_only]

MIB = 1 << 20


@pytest.fixture
def guest(tmp_path: Path) -> Iterator[QemuDaemon]:
    if not (image := built("postgresql.qcow2")).is_file():
        pytest.skip("the database image is missing: run `make build/postgresql.qcow2`")
    with secure_store(tmp_path) as store:
        made = QemuDaemon(store, Source("empty"), image, tmp_path / "guest")
        made.start()
        try:
            yield made
        finally:
            made.cut_power()


def test_the_image_has_the_locales_and_modules(guest: QemuDaemon) -> None:
    guest.configure(settings={"shared_preload_libraries": ",".join(MODULES), "timezone": "Asia/Calcutta"})
    guest.call(SetRoot(verifier("secret", b"salt")))
    for name, locale, encoding in (("swedish", "sv_SE.utf8", "UTF8"), ("latin", "en_US.ISO-8859-1", "LATIN1")):
        guest.sql(
            "postgres", "postgres", f"CREATE DATABASE {name} TEMPLATE template0 LOCALE '{locale}' ENCODING '{encoding}'"
        )
    ordered = "SELECT string_agg(x, '' ORDER BY x {}) FROM unnest(ARRAY['z', 'ä', 'B', 'a']) x"
    assert guest.sql("postgres", "swedish", ordered.format("")) == "aBzä"
    assert guest.sql("postgres", "swedish", ordered.format('COLLATE "de_DE"')) == "aäBz"
    assert guest.sql("postgres", "latin", "SELECT upper('ä')") == "Ä"
    guest.sql("postgres", "swedish", "CREATE EXTENSION pg_stat_statements; CREATE EXTENSION xml2")
    assert guest.sql("postgres", "swedish", "SELECT count(*) FROM pg_stat_statements")
    assert guest.sql("postgres", "swedish", "SHOW timezone") == "Asia/Calcutta"


def test_the_data_outlasts_power_cuts_and_a_full_disk(guest: QemuDaemon) -> None:
    """A foreign volume is left alone. Ours is prepared again after a cut, grows, and starts with a new root disk."""

    def overwrite(content: bytes) -> None:
        guest.run("/bin/dd", "of=/dev/vdb", "conv=fsync", given=content)

    def free_mib() -> int:
        return int(guest.run("/bin/df", "-m", "/volume").split()[-3])

    overwrite(b"precious")
    assert "left as it is" in guest.configure(Phase.FAILED).error
    with guest.volume.open("rb") as file:
        assert file.read(4096).rstrip(b"\0") == b"precious"
    overwrite(bytes(8))
    guest.configure(Phase.UNCONFIGURED, source=None)
    guest.configure(Phase.PREPARING, source=Source("empty"), settings={"max_wal_size": "64MB"})
    guest.wait(lambda _: guest.run("/bin/ls", "/volume/engine/incomplete").count(b"\n") > 10)
    guest.cut_power()

    guest.start()
    guest.wait(lambda status: status.phase is Phase.RUNNING)
    guest.call(Add((LogicalDatabase("shop"),), (Login("ann", verifier("secret", b"salt"), ("shop",)),)))
    guest.sql("ann", "shop", "CREATE EXTENSION pgcrypto; SET timezone = 'Europe/Oslo'; CREATE TABLE t AS SELECT 1 AS n")
    assert guest.job(JobKind.ARCHIVE).moment_s == pytest.approx(time.time(), abs=TIMEOUT_S)

    guest.run("/bin/fallocate", "-l", f"{free_mib() - 8}M", "/volume/filler")
    status = guest.wait(lambda _: free_mib() > 16)
    assert guest.wait(bool).used_bytes > 0.95 * status.capacity_bytes
    guest.job(JobKind.ARCHIVE)
    guest.monitor("block_resize", device="data", size=1024 * MIB)
    assert guest.wait(lambda status: status.disk_bytes == 1024 * MIB).capacity_bytes > 900 * MIB

    guest.sql("ann", "shop", "INSERT INTO t VALUES (2)")
    guest.cut_power()
    guest.start()
    assert guest.wait(lambda status: status.phase is Phase.RUNNING).digest == guest.wanted.digest
    assert guest.sql("ann", "shop", "SELECT sum(n) FROM t") == 3

    guest.call(ReadStatus(now_s=time.time() + 3600))
    assert int(guest.run("/bin/date", "+%s")) > time.time() + 1800
    guest.monitor("system_powerdown")
    assert guest.qemu.wait(TIMEOUT_S) == 0
    guest.cut_power()
    guest.start()
    guest.wait(lambda status: status.phase is Phase.RUNNING)
    assert "database system was shut down at" in guest.call(ReadLog(8))
