"""The master key file as operators keep it."""

from __future__ import annotations

from datetime import date
from pathlib import Path

import pytest

from proxy.store.model import KeysUnavailable
from ringstead.settings.cluster_key import make_cluster_key
from ringstead.settings.config import ProxyConfig
from ringstead.settings.master_keys import MasterKeyFile
from tests.support.rotating_keys import RotatingKeys

TODAY = date(2026, 1, 1)


@pytest.fixture
def file(tmp_path: Path) -> MasterKeyFile:
    make_cluster_key(tmp_path / "cluster.key")
    return MasterKeyFile(ProxyConfig(cluster_key_file=tmp_path / "cluster.key", master_key_file=tmp_path / "keys"))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_adding_keeps_the_keys_of_an_edited_file(file: MasterKeyFile, encoding: str) -> None:
    """Encoding, line ends, case and blank lines do not matter."""
    file.add(TODAY)
    before = file.load()
    file.path.write_text("\n" + file.path.read_text().upper().strip(), encoding, newline="\r\n")
    file.add(TODAY)
    assert file.load()[:-1] == before


def test_a_file_that_cannot_be_trusted_is_refused(file: MasterKeyFile) -> None:
    """A configured file that is missing, mistyped or readable by others is an error that shows no key."""
    with pytest.raises(KeysUnavailable, match="holds no master key"):
        file.load()
    file.add(TODAY)
    file.path.write_text(file.path.read_text()[1:])
    with pytest.raises(KeysUnavailable, match=r"keys, line 1: a master key is 64 hexadecimal digits$"):
        file.add(TODAY)
    file.path.chmod(0o644)
    with pytest.raises(KeysUnavailable, match="chmod 600"):
        file.load()


def test_the_master_keys_follow_a_rotation(tmp_path: Path) -> None:
    """Staged ones open already, and seal only once their generation is active."""
    keys = RotatingKeys(file=tmp_path / "cluster.key")
    file = MasterKeyFile(ProxyConfig(cluster_key_file=tmp_path / "cluster.key"))
    file.add(date(2027, 1, 1))
    before = file.load()
    keys.stage()
    staged = file.load()
    assert (len(set(staged)), staged[-2:]) == (4, before)
    keys.activate()
    assert file.load() == [*before, *staged[:2]]
    generation = f"cluster key {keys.generations.present.id}"
    sources = ["cluster key", str(file.path), generation, f"{file.path} and {generation}"]
    assert list(map(file.source_of, file.load())) == sources
