"""Archives, plain and encrypted, and how a command opens them."""

from __future__ import annotations

import gzip
import io
import random
import tracemalloc
from dataclasses import replace
from pathlib import Path

import pytest

from proxy.store.encryption.chunks import STORED_CHUNK_BYTES
from proxy.store.encryption.recovery_key import RecoveryKey
from ringstead.commands.backup_source import KEY_VARIABLE, BackupSource, open_backup
from ringstead.control_data import archive, sealed_archive
from ringstead.control_data.archive import Backup, Places, SavedFile, SavedRecord
from ringstead.control_data.destinations import StoredBackup
from ringstead.errors import UsageError

KEY = RecoveryKey(b"k" * 20)
BACKUP = Backup(
    1_800_000_000,
    "10.0.0.1",
    Places(Path("/data"), Path("/data/proxy.toml"), Path("/data/cluster.key"), None),
    (SavedFile(Path("/data/cluster.key"), 0o600, "root", "root", data=b"secret"),),
    (SavedRecord("users", "ann", "", b"record"),),
    random.Random(1).randbytes(200_000),
)


def sealed(backup: Backup = BACKUP) -> bytes:
    file = io.BytesIO()
    sealed_archive.write(backup, file, KEY.site_key(b"s" * 16))
    return file.getvalue()


def opened(place: Path, key_file: str | None = None) -> Backup:
    with open_backup(BackupSource(str(place), key_file)) as backup:
        return replace(backup, scheduler=backup.scheduler_image())


@pytest.fixture(autouse=True)
def key_in_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(KEY_VARIABLE, KEY.text)


def test_the_key_comes_from_a_file_or_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A missing or wrong key is named by its id, and a key given as a file's name is not repeated."""
    (file := tmp_path / "backup").write_bytes(sealed())
    assert opened(file) == BACKUP
    monkeypatch.delenv(KEY_VARIABLE)
    (tmp_path / "key").write_bytes(f"{KEY.text.lower()}\r\n".encode("utf-16"))
    assert opened(file, str(tmp_path / "key")) == BACKUP
    with pytest.raises(UsageError, match="needs the recovery key: give"):
        opened(file)
    with pytest.raises(UsageError, match="takes a file") as refusal:
        opened(file, KEY.text)
    assert KEY.text not in str(refusal.value)
    with pytest.raises(UsageError, match="that is a recovery key"):
        opened(Path(KEY.text))
    monkeypatch.setenv(KEY_VARIABLE, RecoveryKey(b"x" * 20).text)
    with pytest.raises(UsageError, match=f"with the id {KEY.id}"):
        opened(file)


def test_a_file_needs_both_the_private_half_and_the_site_key() -> None:
    """So a copy of the keyring opens no backup, and the public half alone makes none that is accepted."""
    site_key, other = KEY.site_key(b"s" * 16), RecoveryKey(b"x" * 20).site_key(b"s" * 16)
    for partly in (replace(site_key, public_key=other.public_key), replace(site_key, value=other.value)):
        file = io.BytesIO()
        file_key = sealed_archive.write(BACKUP, file, partly)
        assert b"".join(sealed_archive.unseal(file, file_key)) == archive.dumps(BACKUP)
        header = sealed_archive.read_header(file)
        with pytest.raises(UsageError, match="damaged"):
            list(sealed_archive.unseal(file, header.file_key(KEY)))


@pytest.mark.medium
def test_a_changed_file_is_refused_before_it_is_parsed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """That holds for each byte of the header, and for cuts at and between chunks."""
    good = sealed()
    header_bytes = len(sealed_archive.read_header(io.BytesIO(good)).data)
    ends = [header_bytes + count * STORED_CHUNK_BYTES + more for count in range(3) for more in (0, 1, 16, 17)]
    first, second = (slice(at, at + STORED_CHUNK_BYTES) for at in (ends[0], ends[4]))
    flips = (*range(header_bytes + 1), len(good) - 1)
    monkeypatch.setattr(archive, "read", lambda *_: pytest.fail("parsed"))
    for bad in (
        *(good[:end] for end in (0, 30, *ends, -1)),
        *(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :] for at in flips),
        good + b"\0",
        good[:header_bytes] + good[second] + good[first] + good[second.stop :],
    ):
        (tmp_path / "bad").write_bytes(bad)
        with pytest.raises(UsageError):
            opened(tmp_path / "bad")


def test_a_folder_gives_its_last_backup_whatever_the_clock_said(tmp_path: Path) -> None:
    """Other files are ignored, and backups of two clusters need a choice."""
    with pytest.raises(UsageError, match="has no backups"):
        opened(tmp_path)
    (tmp_path / StoredBackup("0" * 8, 1, 2_000_000_000).name).write_bytes(sealed(replace(BACKUP, node="earlier")))
    (tmp_path / StoredBackup("0" * 8, 2, 1_800_000_000).name).write_bytes(sealed())
    (tmp_path / "ringstead-00000000-000003-20271399T000000Z.backup").touch()
    assert opened(tmp_path) == BACKUP
    (tmp_path / StoredBackup("1" * 8, 1, 0).name).touch()
    with pytest.raises(UsageError, match="several clusters"):
        opened(tmp_path)


def test_a_plain_archive_cannot_pass_for_an_encrypted_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It opens only under another name, and without a key."""
    for name in ("plain.tgz", StoredBackup("0" * 8, 1, 0).name):
        (tmp_path / name).write_bytes(archive.dumps(BACKUP))
    with pytest.raises(UsageError, match="no encrypted backup"):
        opened(tmp_path / "plain.tgz")
    monkeypatch.delenv(KEY_VARIABLE)
    assert opened(tmp_path / "plain.tgz") == BACKUP
    with pytest.raises(UsageError, match="not an encrypted backup"):
        opened(tmp_path)


@pytest.mark.medium
def test_the_database_is_neither_limited_nor_held_in_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only files and records count towards the limit."""
    monkeypatch.setattr(archive, "BYTES_MAX", 1024**2)
    with (database := tmp_path / "db").open("wb") as file:
        file.truncate(32 * 1024**2)
    tracemalloc.start()
    try:
        with archive.new_file(tmp_path / "backup") as file:
            sealed_archive.write(replace(BACKUP, scheduler=database), file, KEY.site_key(b"s" * 16))
        with open_backup(BackupSource(str(tmp_path / "backup"))) as backup:
            assert backup.scheduler.stat().st_size == database.stat().st_size
        assert tracemalloc.get_traced_memory()[1] < 16 * 1024**2
    finally:
        tracemalloc.stop()
    assert not backup.scheduler.exists()
    with pytest.raises(UsageError, match="could not be restored"):
        archive.dumps(replace(BACKUP, records=(SavedRecord("users", "ann", "", bytes(1024**2)),)))


def test_an_archive_without_its_checksum_is_refused() -> None:
    """The tar inside is whole in that case."""
    content = archive.dumps(BACKUP)
    assert archive.loads(gzip.compress(gzip.decompress(content))) == BACKUP
    with pytest.raises(UsageError, match="cut off"):
        archive.loads(content[:-4])
