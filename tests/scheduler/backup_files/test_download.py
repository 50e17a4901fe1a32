"""Downloads: from the guest's walk, through the checks, to the user's disk or an archive."""

from __future__ import annotations

import errno
import io
import os
import tarfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from scheduler.backup_files import names
from scheduler.backup_files.archive import Archive
from scheduler.backup_files.download import BadDownload, Download
from scheduler.backup_files.guest import files
from scheduler.backup_files.model import Entry, EntryKind, Piece, Question, Reply
from scheduler.backup_files.saving import saving
from tests.scheduler.backup_files.folders import ask_folder, tar_accepts


def folder(name: str, problem: str = "") -> Piece:
    return Piece(Entry(name, EntryKind.FOLDER, mode=0o500, problem=problem))


def link(name: str, target: str = "/etc") -> Piece:
    return Piece(Entry(name, EntryKind.LINK, target=target))


def file(name: str, data: bytes = b"data", offset: int = 0, size_bytes: int = 4, problem: str = "") -> Piece:
    return Piece(Entry(name, EntryKind.FILE, size_bytes, 0o6755, problem=problem), offset, data)


TOP = folder(".")


def pieces_of(root: Path, path: str) -> Iterator[Piece]:
    download = Download(path)
    while download.question is not None:
        yield from download.take(ask_folder(root, download.question))


def tree_of(root: Path) -> dict[Path, object]:
    def content(path: Path) -> object:
        return os.readlink(path) if path.is_symlink() else path.is_dir() or path.read_bytes()

    return {path.relative_to(root): content(path) for path in root.rglob("*")}


@pytest.mark.medium
@given(st.binary(max_size=20) | st.text(max_size=20).map(str.encode) | st.just(b"\\x41\\\\"))
def test_any_name_becomes_printable_and_comes_back(name: bytes) -> None:
    """So a user can type what a listing shows."""
    text = names.escape(name)
    assert (text.isprintable(), names.unescape(text), names.printable(text)) == (True, name, text)


def test_a_backslash_that_begins_no_escape_stands_for_itself() -> None:
    """The escapes of Python are none here."""
    assert names.unescape(r"\n\u0041\101\x4\\x41\\\x41é" + "\\") == r"\n\u0041\101\x4\x41\Aé".encode() + b"\\"


def test_long_names_come_in_replies_that_the_host_accepts(tmp_path: Path) -> None:
    """These links have more text than one reply may."""
    for index in range(60):
        (tmp_path / str(index)).symlink_to("\x7f" * 4000)
    assert ask_folder(tmp_path, Question("/")).has_more
    assert len(list(pieces_of(tmp_path, "/"))) == 61


@pytest.mark.parametrize("entries_max", [1, 2, 3, 500])
def test_a_tree_arrives_wherever_the_replies_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, entries_max: int
) -> None:
    """Saved, and unpacked from an archive, it equals the original."""
    monkeypatch.setattr(files, "ENTRIES_MAX", entries_max)
    monkeypatch.setattr(files, "DATA_BYTES_MAX", 4096)
    source = tmp_path / "source"
    for name in ("a/b/c", "a/b.c", "a-b", "a/empty", "z/" + os.fsdecode(b"\xff\n\\x41"), "z/é"):
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_bytes(b"" if "empty" in name else os.fsencode(name) * 1000)
    (source / "a/none").mkdir()
    (source / "a/up").symlink_to("../..")
    with (source / "holes").open("wb") as holes:
        os.pwrite(holes.fileno(), b"middle", 20_000)
        holes.truncate(50_000)
    archive, stream = Archive(b"unpacked"), io.BytesIO()
    with saving(tmp_path / "saved") as saver:
        for piece in pieces_of(tmp_path, "/source"):
            saver.write(piece)
            stream.writelines(archive.chunks(piece))
    with tarfile.open(fileobj=io.BytesIO(stream.getvalue() + archive.end())) as tar:
        tar.extraction_filter = lambda member, _: member
        tar.extractall(tmp_path)
    assert tree_of(tmp_path / "saved") == tree_of(tmp_path / "unpacked") == tree_of(source)


@pytest.mark.parametrize(
    "pieces",
    [
        [],
        [file("a")],
        [TOP, TOP],
        [TOP, file("..")],
        [TOP, file("../a")],
        [TOP, file("/a")],
        [TOP, file("")],
        [TOP, file("a\\x00")],
        [TOP, file("\\x2e\\x2e\\x2fa")],
        [TOP, folder("a"), file("a/../../b")],
        [TOP, link("a"), file("a/passwd")],
        [TOP, link("a"), file("a")],
        [TOP, link("a"), folder("\\x61")],
        [TOP, folder("a"), link("b"), file("a/c")],
        [TOP, folder("a", "it is encrypted"), file("a/c")],
        [TOP, file("a/b")],
        [link("."), file("a")],
        [file("."), file("a")],
        [TOP, file("a", b"too long")],
        [TOP, file("a", b"da")],
        [TOP, file("a", b"da"), file("b")],
        [TOP, file("a", b"da"), file("a", b"ata", 1)],
        [TOP, file("a", b"da"), file("a", b"ta", 2, size_bytes=9)],
        [TOP, *(folder("/".join("a" * depth)) for depth in range(1, 130))],
    ],
)
def test_pieces_that_are_no_tree_are_refused(pieces: list[Piece]) -> None:
    """Nothing leaves the top folder, is below a link, comes twice, or has another size than it states."""
    with pytest.raises(BadDownload):
        Download("/etc").take(Reply(pieces=tuple(pieces)))


def test_a_pending_reply_repeats_the_question() -> None:
    """And a reply that ends inside a file asks for the rest of it."""
    download = Download("/f")
    assert (download.take(Reply(is_pending=True)), download.question) == ((), Question("/f", True))
    download.take(Reply(pieces=(file(".", b"da"),), has_more=True))
    assert download.question == Question("/f", True, ".", 2)


def test_the_saver_follows_no_link_by_itself(tmp_path: Path) -> None:
    """It would meet one where the local file system takes `A` and `a` for one name."""
    (outside := tmp_path / "outside").mkdir()
    for name, clashing in {"file": [file("a")], "folder": [folder("a"), file("a/b")]}.items():
        target = f"{outside}/new" if name == "file" else str(outside)
        with saving(tmp_path / name) as saver:
            for piece in (TOP, link("a", target), *clashing, file("z")):
                saver.write(piece)
        assert [each.entry.name for each in saver.skipped] == ["a"]
        assert tree_of(tmp_path / name) == {Path("a"): target, Path("z"): b"data"}
    assert list(outside.iterdir()) == []


@pytest.mark.parametrize(("call", "code"), [("symlink", errno.EPERM), ("mkdir", errno.EINVAL)])
def test_what_the_local_file_system_refuses_is_left_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str, code: int
) -> None:
    """These are the errors of FAT. The rest is saved."""
    with saving(tmp_path / "saved") as saver:
        saver.write(TOP)
        monkeypatch.setattr(os, call, Mock(side_effect=OSError(code, "refused")))
        for piece in (link("a") if call == "symlink" else folder("a"), file("z")):
            saver.write(piece)
    assert [(each.entry.name, bool(each.entry.problem)) for each in saver.skipped] == [("a", True)]
    assert tree_of(tmp_path / "saved") == {Path("z"): b"data"}


def test_a_refused_write_ends_the_download(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a part of the file would stay."""
    monkeypatch.setattr(os, "pwrite", Mock(side_effect=OSError(errno.EPERM, "refused")))
    with saving(tmp_path / "saved") as saver:
        saver.write(TOP)
        with pytest.raises(PermissionError):
            saver.write(file("a"))


def test_a_broken_download_leaves_nothing(tmp_path: Path) -> None:
    """Nor does it harm the file that it was to replace."""
    (target := tmp_path / "saved").write_text("old")

    def break_off() -> None:
        with saving(target, replaces=True) as saver:
            saver.write(file(".", b"da"))
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        break_off()
    assert tree_of(tmp_path) == {Path("saved"): b"old"}


def test_a_file_that_appears_meanwhile_is_kept(tmp_path: Path) -> None:
    """The target is checked again at the end."""

    def save() -> None:
        with saving(tmp_path / "saved") as saver:
            saver.write(file("."))
            (tmp_path / "saved").write_text("other")

    with pytest.raises(FileExistsError):
        save()
    assert tree_of(tmp_path) == {Path("saved"): b"other"}


def test_a_file_that_fails_half_way_is_left_out(tmp_path: Path) -> None:
    """The saver removes its beginning. An archive has sent that already, and stops."""
    pieces = Download("/d").take(
        Reply(pieces=(TOP, file("a", b"da"), file("a", b"", 2, problem="it can't be read"), file("b")))
    )
    with saving(tmp_path / "saved") as saver:
        for piece in pieces:
            saver.write(piece)
    assert (tree_of(tmp_path / "saved"), saver.skipped) == ({Path("b"): b"data"}, [pieces[2]])
    assert (tmp_path / "saved/b").stat().st_mode & 0o7777 == 0o755
    archive = Archive(b"d")
    with pytest.raises(BadDownload, match="a part of a file is missing"):
        [chunk for piece in pieces for chunk in archive.chunks(piece)]


def test_too_long_a_name_is_left_out(tmp_path: Path) -> None:
    """So is what is below it. The rest is saved."""
    name = "€" * 100
    with saving(tmp_path / "saved") as saver:
        for piece in (
            TOP,
            folder(name),
            file(f"{name}/a"),
            file(f"{name}x", b"da"),
            file(f"{name}x", b"ta", 2),
            file("😀"),
        ):
            saver.write(piece)
    assert [each.entry.name for each in saver.skipped] == [name, f"{name}x"]
    assert tree_of(tmp_path / "saved") == {Path("😀"): b"data"}


def test_an_archive_names_what_it_lacks() -> None:
    """It has no device and no set-user-id bit."""
    archive = Archive(b"d")
    pieces = (TOP, file("a"), Piece(Entry("null", EntryKind.SPECIAL)), folder("secret", "it is encrypted"))
    data = b"".join(chunk for piece in pieces for chunk in archive.chunks(piece)) + archive.end()
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert {each.name: each.mode for each in tar} == {"d": 0o500, "d/a": 0o755, "d.left-out.txt": 0o644}
        notes = tar.extractfile("d.left-out.txt").read()
    assert notes == b"null: it is a device, a pipe or a socket\nsecret: it is encrypted\n"


def test_tar_refuses_an_archive_wherever_it_breaks_off() -> None:
    """Also between two members, and one byte before the end of a file."""
    archive, data = Archive(b"d"), b""
    for piece in (TOP, file("a", b"dat"), file("a", b"a", 3), link("b"), file("c", b"", size_bytes=0)):
        data += b"".join(archive.chunks(piece))
        assert not tar_accepts(data + archive.broken_end())
    assert tar_accepts(data + archive.end())
