"""The catalogue, against a local server that has the publishers' folders and checksum files."""

from __future__ import annotations

from pathlib import Path

import pytest

from scheduler.errors import RequestError
from scheduler.images.formats import BadImage
from scheduler.images.publishers import CATALOGUE, listed_checksum
from tests.support.mirror import publish, served

A, B = "a" * 64, "b" * 64


@pytest.fixture(autouse=True)
def no_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("no_proxy", "*")


@pytest.mark.parametrize("name", [name for name, each in CATALOGUE.items() if isinstance(each.sums, str)])
def test_each_publishers_checksum_file_is_read(name: str, tmp_path: Path) -> None:
    """The checksum is that of the image, not of a file with a similar name."""
    file = publish(tmp_path, name, b"a disk")
    with served(tmp_path) as mirror:
        checksum = CATALOGUE[name].mirrored(f"{mirror}/").checksum(tmp_path)
    checksum.verify(file, lambda _: None)
    file.write_bytes(b"another")
    with pytest.raises(BadImage):
        checksum.verify(file, lambda _: None)


@pytest.mark.parametrize(
    "listing", ["", "<html>Not found</html>", f"{A}  other", f"{A}  disk\n{B}  disk", f"{A[:32]}  disk", f"{A}a  disk"]
)
def test_a_listing_needs_one_strong_checksum_for_the_file(listing: str) -> None:
    """Error pages, contradictions and MD5 are refused."""
    with pytest.raises(BadImage, match="no single"):
        listed_checksum(listing, "disk")


def test_a_huge_checksum_file_is_not_downloaded(tmp_path: Path) -> None:
    """A mirror cannot fill the disk or the memory with it."""
    publish(tmp_path, "debian-13", b"").with_name("SHA512SUMS").write_bytes(bytes(8 << 20))
    with served(tmp_path) as mirror, pytest.raises(BadImage, match="too large"):
        CATALOGUE["debian-13"].mirrored(mirror).checksum(tmp_path)
    assert (tmp_path / "checksums").stat().st_size < 4 << 20


@pytest.mark.parametrize("mirror", ["file:///srv", "example.org", "https://me:secret@example.org", "https://a/?secret"])
def test_a_mirror_is_a_plain_web_address(mirror: str) -> None:
    """The refusal repeats no secret."""
    with pytest.raises(RequestError, match="a mirror is") as refusal:
        CATALOGUE["debian-13"].mirrored(mirror)
    assert "secret" not in str(refusal.value)
