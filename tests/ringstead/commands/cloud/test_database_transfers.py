"""`database import` and `export` with model guests, and the files that people bring."""

from __future__ import annotations

import bz2
import gzip
import lzma
import shutil
import subprocess
import uuid
from pathlib import Path

import pytest

from ringstead.commands.cloud.database import dump_sources
from ringstead.errors import RingsteadError
from scheduler.errors import ServiceError
from scheduler.managed_databases import guest_protocol
from scheduler.requests import database_transfers as requests
from tests.ringstead.commands.cloud.test_databases import answer_of, cloud, run  # noqa: F401

SQL = b"-- PostgreSQL database dump\nSELECT 'a\rb\r\nc';\n" * 100


def script_of(path: Path, content: bytes) -> bytes:
    path.write_bytes(content)
    return b"".join(dump_sources.file_script(path))


@pytest.mark.parametrize("chunk_bytes", [1, 7, 1 << 20])
def test_saved_files_give_the_same_script(tmp_path: Path, monkeypatch, chunk_bytes: int) -> None:
    monkeypatch.setattr(dump_sources, "CHUNK_BYTES", chunk_bytes)
    from_windows = b"\xef\xbb\xbf" + SQL.replace(b"\n", b"\r\n")
    two_members = gzip.compress(SQL[:50]) + gzip.compress(SQL[50:])
    contents = [SQL, from_windows, gzip.compress(from_windows), two_members, bz2.compress(SQL), lzma.compress(SQL)]
    if shutil.which("zstd"):
        contents.append(subprocess.check_output(["zstd"], input=SQL))
    for content in contents:
        assert script_of(tmp_path / "dump", content) == SQL


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (b"", "is empty"),
        (SQL.decode().encode("utf-16"), "UTF-16"),
        pytest.param(gzip.compress(SQL)[:-10], "cut off", id="gzip"),
        (b"Password: \r\n--\r\n", "begins with 'Password:'"),
        (b"PK\3\4", "unpack it"),
        (b"-- MySQL dump 10.13\n", "pgloader"),
        (b"\x7fELF\0\0", "is no dump"),
        (b"PGDMP\1", "pg_restore"),
    ],
)
def test_other_files_are_refused_with_their_cause(tmp_path: Path, content: bytes, words: str) -> None:
    with pytest.raises(RingsteadError, match=words):
        script_of(tmp_path / "dump", content)


@pytest.mark.medium
async def test_a_dump_goes_in_and_out(cloud, tmp_path: Path, monkeypatch) -> None:  # noqa: F811
    """Also one that fills its last piece. No piece stays, and a source that fails sends no end."""
    monkeypatch.setattr(guest_protocol, "TRANSFER_PIECE_BYTES", len(SQL) + 1)
    shop = await cloud.create("shop")
    guest, bucket = cloud.guest(shop), cloud.repositories.buckets[shop.repository.bucket]
    (dump := tmp_path / "dump.sql").write_bytes(SQL)

    printed = await run(f"import shop {dump} {dump} --database new --no-owner")
    assert "database shop: imported" in printed
    assert "note: mind this" in printed
    assert guest.dump == 2 * (SQL + b"\n")
    assert (guest.import_options["database"], guest.import_options["keeps_owners"]) == ("new", False)

    assert (await answer_of(f"export shop {tmp_path}/all.sql.gz"))["format"] == "plain"
    assert gzip.decompress((tmp_path / "all.sql.gz").read_bytes()) == guest.dump
    assert (tmp_path / "all.sql.gz").stat().st_mode & 0o777 == 0o600
    assert (await answer_of(f"export shop {tmp_path}/one --database shop"))["format"] == "custom"
    assert "exists" in await run(f"export shop {dump}", 2)
    assert "holds one database" in await run(f"export shop {tmp_path}/two --format tar", 2)
    assert "can't be written" in await run(f"export shop {tmp_path}/none/two", 1)

    (cut := tmp_path / "cut.gz").write_bytes(gzip.compress(SQL)[:-10])
    assert "nothing was imported" in await run(f"import shop {dump} {cut}", 1)
    assert list(guest.jobs.values())[-1].text == "it was cancelled"
    assert "either dumps or --from" in await run("import shop", 2)
    assert "no locale" in await run(f'import shop {dump} --locale "x\'"', 2)
    assert bucket.pieces == {}
    assert sorted(each.name for each in tmp_path.iterdir()) == ["all.sql.gz", "cut.gz", "dump.sql", "one"]


@pytest.mark.medium
async def test_a_transfer_reaches_only_its_own_pieces(cloud) -> None:  # noqa: F811
    await cloud.create("shop")
    for request in (
        requests.PutDatabaseImportPiece("shop", "demo", "../moment", 0, b""),
        requests.PutDatabaseImportPiece("shop", "demo", str(uuid.uuid4()), -1, b""),
        requests.EndDatabaseTransfer("shop", "demo", ""),
        requests.FollowDatabaseTransfer("shop", "demo", str(uuid.uuid4())),
    ):
        with pytest.raises(ServiceError, match=r"UUID|at most|no such transfer"):
            await cloud.ask(request)
