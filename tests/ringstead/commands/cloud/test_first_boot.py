"""User data as the command line reads it."""

import gzip
from pathlib import Path

import pytest

from ringstead.commands.cloud.compute.first_boot import _user_data


@pytest.mark.parametrize(
    ("data", "noted"),
    [
        (b"apt-get update\necho hi\n", True),
        (b"# set up\necho hi\n", True),
        (b"#!/bin/sh\necho hi\n", False),
        (b"#cloud-config\npackages: [vim]\n", False),
        (b"#ps1_sysnative\necho hi\n", False),
        (b'{"ignition": {}}', False),
        (b"Content-Type: multipart/mixed; boundary=a\nMIME-Version: 1.0\n\n", False),
        pytest.param(gzip.compress(b"#!/bin/sh\n"), False, id="gzip"),
    ],
)
def test_text_without_a_header_gets_a_note(
    data: bytes, noted: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The data is sent unchanged, and known formats get no note."""
    (tmp_path / "setup").write_bytes(data)
    with (tmp_path / "setup").open("rb") as file:
        assert _user_data(file) == data
    assert ("cloud-init ignores" in capsys.readouterr().err) == noted
