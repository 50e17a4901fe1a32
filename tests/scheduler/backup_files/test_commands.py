"""`backup files` and `backup get`. A folder of this machine stands in for the controller and the reader."""

from __future__ import annotations

import json
import os
from dataclasses import replace
from pathlib import Path

import pytest

from ringstead.cli import cli
from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.volume.backup_files import _print_file_systems
from ringstead.commands.cloud.volume.backup_list import amount_text
from ringstead.errors import RingsteadError
from ringstead.services.controller import wire
from scheduler.backup_files.guest import files
from scheduler.backup_files.model import FileSystem, Reply
from scheduler.records.volume.backups import BackupRecord, BackupState, SourceKind
from scheduler.requests.backup_files import ReadBackupFiles
from scheduler.requests.backups import ShowBackup
from tests.scheduler.backup_files.folders import ask_folder, tar_accepts
from tests.support.command_line import Answer, call

pytestmark = pytest.mark.medium

BACKUP = BackupRecord("its-id", "night", "demo", SourceKind.VOLUME, "data-id", "data", BackupState.AVAILABLE, 0.0)


@pytest.fixture(autouse=True)
def _backup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The current folder is empty. Each question is pending once, and `/broken` fails after its first part."""
    pending: set[object] = set()

    def ask(
        self: Controller, operation: str, *, sent: ReadBackupFiles | ShowBackup, **message: object
    ) -> dict[str, object]:
        if isinstance(sent, ShowBackup):
            return {"answer": wire.encode_answer(sent, BACKUP)}
        assert (sent.name, sent.project) == (BACKUP.id, BACKUP.project), "the name can pass to another backup"
        question = wire.decode_request(json.loads(json.dumps(message))).question
        if question.path == "/broken" and question.after:
            raise RingsteadError("a block is damaged")
        pending.symmetric_difference_update({question})
        reply = Reply(is_pending=True) if question in pending else ask_folder(tmp_path, question)
        return json.loads(json.dumps({"answer": wire.encode_answer(sent, replace(reply, fetched_bytes=7))}))

    for folder in ("etc", "broken", "here"):
        (tmp_path / folder).mkdir()
    for name in ("etc/hosts", "etc/\x1b[2J" + os.fsdecode(b"\xff"), "broken/a", "broken/b"):
        (tmp_path / name).write_text("content")
    (tmp_path / "etc/link").symlink_to("/etc/passwd")
    os.mkfifo(tmp_path / "etc/pipe")
    monkeypatch.chdir(tmp_path / "here")
    monkeypatch.setattr(files, "ENTRIES_MAX", 2)
    monkeypatch.setattr(Controller, "ask", ask)


def backup(*words: str) -> Answer:
    answer = call(cli, ["backup", words[0], "night", *words[1:], "--data", "../data"])
    print(answer.error, answer.out, sep="")
    return answer


def test_a_listing_is_whole_and_printable() -> None:
    """A name can be typed as it is shown."""
    names = [line.split("  ")[-1].strip() for line in backup("files", "/etc").out.splitlines()]
    assert names == ["NAME", r"\x1b[2J\xff", "hosts", "link -> /etc/passwd", "pipe"]
    assert backup("get", f"/etc/{names[1]}", "-").out == "content"
    listed = json.loads(backup("files", "/etc", "--json").out)
    assert (listed["entries"][1]["size_bytes"], listed["fetched_bytes"]) == (7, 7)


def test_a_logical_volume_that_cannot_be_read_says_why(capsys: pytest.CaptureFixture[str]) -> None:
    """A partition without a file system, such as GRUB's, needs no note."""
    found = [
        FileSystem("disk1-part1", "", "", 1 << 20, 1, "it has no known file system"),
        FileSystem("lvm-vg-data", "", "", 1 << 30, 0, "a part of it is missing"),
    ]
    _print_file_systems(found, ["root"])
    assert capsys.readouterr().err == "note: /lvm-vg-data: a part of it is missing\n"


def test_small_amounts_have_a_unit() -> None:
    """Most backups of a frequent schedule add less than 1 MiB."""
    assert [amount_text(each) for each in (None, 0, 900, 285_819, 46 << 20)] == ["", "0", "900", "279K", "46M"]


def test_nothing_is_overwritten_unasked() -> None:
    """`--force` replaces a file or a link, never what the link leads to, and never a folder."""
    assert backup("get", "/etc/hosts").out == "saved /etc/hosts as hosts: 1 file, 7 B\n"
    assert "replace it with --force" in backup("get", "/etc/hosts").error
    Path("link").symlink_to("../elsewhere")
    assert backup("get", "/etc/hosts", "link").code == 1
    assert backup("get", "/etc/hosts", "link", "--force").code == 0
    assert (Path("link").is_symlink(), Path("../elsewhere").exists()) == (False, False)
    saved = json.loads(backup("get", "/etc", "--json").out)
    assert (saved["saved"], saved["file_count"], [each["name"] for each in saved["left_out"]]) == ("etc", 2, ["pipe"])
    assert "etc exists already" in backup("get", "/etc", "--force").error
    os.mkfifo("pipe")
    assert "no regular file" in backup("get", "/etc/hosts", "pipe", "--force").error


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        (["/broken"], "a block is damaged"),
        (["/etc/pipe"], "/etc/pipe: it is a device, a pipe or a socket"),
        (["/etc", "no/such/folder"], "no/such/folder was not saved: No such file or directory"),
        (["/etc/hosts", "new/"], "there is no folder new; create it"),
        (["/etc", "-", "--json"], "both need standard output"),
    ],
)
def test_a_failure_gets_one_line_and_leaves_nothing(words: list[str], problem: str) -> None:
    """Not even a part of a folder stays."""
    answer = backup("get", *words)
    assert (answer.code > 0, problem in answer.error.splitlines()[-1], os.listdir()) == (True, True, [])


def test_an_archive_that_breaks_off_fails_in_tar_too() -> None:
    """A pipeline has the exit code of its last command."""
    assert tar_accepts(backup("get", "/here", "-").out.encode())
    answer = backup("get", "/broken", "-")
    assert (answer.code, tar_accepts(answer.out.encode())) == (1, False)
