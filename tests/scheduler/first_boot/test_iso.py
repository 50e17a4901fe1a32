"""File systems that are filled into a cached layout."""

from __future__ import annotations

import io

import pytest
from pycdlib.pycdlib import PyCdlib

from scheduler.first_boot.iso import iso_image


@pytest.mark.parametrize("size_bytes", [0, 1, 2047, 2048, 2049, 70_000])
@pytest.mark.parametrize("tree", ["rr_path", "joliet_path"])
def test_files_read_back_exactly(size_bytes: int, tree: str) -> None:
    """Both directory trees give each file with its own length, also at the edges of a block."""
    files = {"empty": b"", "user-data": b"u" * size_bytes, "a/b/meta_data.json": b"{}"}
    iso = PyCdlib()
    iso.open_fp(io.BytesIO(iso_image("cidata", files)))
    for path, data in files.items():
        iso.get_file_from_iso_fp(found := io.BytesIO(), **{tree: f"/{path}"})
        assert found.getvalue() == data


def test_an_image_holds_nothing_of_the_one_before() -> None:
    """A shorter file in the same layout leaves no rest of the longer one."""
    assert b"secret" in iso_image("cidata", {"user-data": b"a long secret"})
    assert b"secret" not in iso_image("cidata", {"user-data": b"a"})
