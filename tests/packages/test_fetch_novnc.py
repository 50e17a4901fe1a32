"""Fetching noVNC, with a script in the place of npm, because tests have no network."""

import hashlib
import importlib.util
import shutil
import tarfile
from pathlib import Path

import pytest


def test_only_the_pinned_archive_is_unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong checksum leaves nothing; the right one leaves modules and licenses, and is not downloaded twice."""
    spec = importlib.util.spec_from_file_location("fetch_novnc", Path(__file__).parents[2] / "packaging/fetch_novnc.py")
    spec.loader.exec_module(novnc := importlib.util.module_from_spec(spec))
    archive, npm, folder = tmp_path / "novnc.tgz", tmp_path / "npm", tmp_path / "novnc"
    with tarfile.open(archive, "w:gz") as files:
        for name in ("core/rfb.js", "LICENSE.txt", "README.md", "core/../up.js"):
            files.addfile(tarfile.TarInfo(f"package/{name}"))
    npm.write_text(f"#!/bin/sh\n{shutil.which('cp')} '{archive}' .\n")
    npm.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(novnc.FetchFailed, match="pinned checksum; apt-get is not installed"):
        novnc.fetch(folder)
    assert not folder.exists()
    novnc.SHA256 = hashlib.sha256(archive.read_bytes()).hexdigest()
    novnc.fetch(folder)
    npm.unlink()
    novnc.fetch(folder)
    assert {path.name for path in folder.rglob("*")} == {"core", "rfb.js", "LICENSE.txt", "SOURCE"}
