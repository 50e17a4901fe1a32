"""The parts of the guest's daemon that need no PostgreSQL."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from scheduler.managed_databases.daemon import log, volume, wire
from scheduler.managed_databases.daemon.clock import Clock
from scheduler.managed_databases.daemon.errors import GuestError
from scheduler.managed_databases.daemon.postgresql.backups import is_full_due
from scheduler.managed_databases.daemon.postgresql.pgbackrest import usable_backups
from scheduler.managed_databases.daemon.postgresql.recovery import time_text
from scheduler.managed_databases.daemon.postgresql.server import access_file, settings_file
from scheduler.managed_databases.guest_protocol import Backup
from scheduler.managed_databases.image import build

MIB = 1 << 20


@pytest.mark.slow
def test_the_image_has_all_that_the_daemon_imports(tmp_path: Path) -> None:
    """It loads from the files that the builder copies, without any installed package."""
    build.copy_daemon(tmp_path)
    script = "import sys; sys.path.insert(0, ''); import scheduler.managed_databases.daemon.__main__"
    subprocess.run([sys.executable, "-ISc", script], cwd=tmp_path, check=True)


@pytest.mark.parametrize(
    "given",
    [
        b"",
        b"[]",
        b'{"verb": "Format"}',
        b'{"verb": "ReadLog"}',
        b'{"verb": "ReadLog", "line_count": "9"}',
        b'{"verb": "StartJob", "id": "a", "kind": "format"}',
        b'{"verb": "DeleteUser", "name": "a\\u0000b"}',
        b'{"verb": "DeleteUser", "name": "\\ud800"}',
    ],
)
def test_a_bad_call_is_invalid(given: bytes) -> None:
    """It reaches no handler."""
    assert json.loads(wire.respond(given, pytest.fail))["kind"] == "invalid"


def test_unknown_fields_are_ignored() -> None:
    """So a newer controller can call an older image."""
    given = b'{"verb": "Add", "new": 1, "users": [{"name": "a", "verifier": "v", "new": 2}]}'
    answer = json.loads(wire.respond(given, lambda call: call.users))
    assert answer == {"answer": [{"name": "a", "verifier": "v", "databases": []}]}


def test_the_clock_steps_back_only_when_readings_agree() -> None:
    """A late call moves nothing. A clock that is behind, or far ahead at first, is set at once."""
    clock = Clock()
    leads_s = (1, -1, -3, 200, 0, 40, 30, 35, 31, 0)
    assert [clock.step_s(1000 + lead_s, 1000) for lead_s in leads_s] == [0, 0, 3, 0, 0, 0, 0, 0, -30, 0]
    assert Clock().step_s(9000, 1000) == -8000


@pytest.mark.parametrize(
    ("at", "content", "verdict"),
    [
        (0, b"", "blank"),
        (510, b"\x55\xaa", "foreign"),
        (32 * MIB, b"data", "foreign"),
        (64 * MIB - 8192, b"raid", "foreign"),
        (volume.LABEL_AT, volume.LABEL.encode(), "ours"),
        (volume.LABEL_AT, volume.LABEL.encode() + b"2", "foreign"),
    ],
)
def test_only_a_blank_or_marked_volume_may_be_formatted(at: int, content: bytes, verdict: str, tmp_path: Path) -> None:
    """The mark of an interrupted formatting counts only on the volume that it names."""
    with (device := tmp_path / "volume").open("wb", buffering=0) as file:
        file.truncate(64 * MIB)
        file.seek(at)
        file.write(content)
        assert volume.examine(device, "one") == verdict
        file.seek(64 * MIB - 512)
        file.write(b"Ringstead is formatting one")
    assert volume.examine(device, "one") == "blank"
    assert volume.examine(device, "two") != "blank"


def test_the_log_is_bounded_and_shows_no_password(tmp_path: Path) -> None:
    """Not even the rest of an entry whose beginning was cut off."""
    kept = log.Log(tmp_path / "log")
    with kept.open() as file:
        file.write(b"STATEMENT:  ALTER ROLE a PASSWORD '\n" + b"\thush\n" * (log.SIZE_BYTES_MAX // 6) + b"\t'\n")
        file.write(
            b"STATEMENT:  DO $$ DECLARE p text = 'hush';\n\tBEGIN EXECUTE 'alter role a password ' || p; END $$\n"
        )
        file.write(b'FATAL:  password authentication failed for user "a"\n')
    kept.trim()
    assert kept.size_bytes() <= log.READ_BYTES_MAX
    assert kept.last_lines(9).splitlines() == [
        "STATEMENT:  (not shown: it may contain a password)",
        'FATAL:  password authentication failed for user "a"',
    ]


def test_text_stays_text_in_configuration_files() -> None:
    """A value can't add a line, and a name or a network that could is refused."""
    assert settings_file({"a": "x'\nfsync = off\\"}) == "a = 'x''\\nfsync = off\\\\'\n"
    for name in ("include", "a = 1\nb", ""):
        with pytest.raises(GuestError):
            settings_file({name: "1"})
    with pytest.raises(GuestError):
        access_file(["0.0.0.0/0 trust"])


def test_backups_count_only_with_their_log() -> None:
    """One from before the archive's start is unusable, and a week without a full backup makes one due."""
    listed = [
        {"type": kind, "timestamp": {"stop": 9}, "info": {"repository": {"delta": 5}}, "archive": {"start": start}}
        for kind, start in (("full", "01"), ("incr", "02"), ("full", "03"), ("incr", "04"))
    ]
    backups = usable_backups({"archive": [{"min": "03"}], "backup": listed})
    assert backups == (Backup(True, 9, 5), Backup(False, 9, 5))
    assert usable_backups({"archive": [{"min": None}], "backup": listed}) == ()
    assert [is_full_due(backups, days * 86400) for days in (6, 8)] == [False, True]


def test_a_target_keeps_its_microseconds() -> None:
    """Rounding carries into the seconds."""
    assert time_text(1767225600.000001) == "2026-01-01 00:00:00.000001+00"
    assert time_text(1767225599.9999998) == "2026-01-01 00:00:00.000000+00"
