"""The folder for image files."""

import os
import tempfile
from pathlib import Path

import pytest

from scheduler.images.scratch import scratch_folder


def test_a_read_only_var_tmp_is_avoided(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a container with a read-only root, the system's temporary folder is used."""
    monkeypatch.delenv("TMPDIR", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(os, "access", lambda path, mode: path != "/var/tmp")
    with scratch_folder() as folder:
        assert Path(folder).parent == tmp_path
