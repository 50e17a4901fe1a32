"""While a stranger could forge a login, only a node's shell invites machines."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from ringstead.errors import RingsteadError
from ringstead.node.keys.files import KeyFiles
from ringstead.node.keys.invitations import check_may_invite
from ringstead.node.record import Member, Place, as_plain
from ringstead.settings.cluster_key import make_cluster_key
from ringstead.settings.key_generations import Generation, Stage


@pytest.fixture
def files(tmp_path: Path) -> KeyFiles:
    make_cluster_key(tmp_path / "cluster.key")
    (tmp_path / "node.json").write_text(json.dumps(as_plain(Member(1, 1, Place("192.0.2.1", 6200, 1, 1)))))
    files = KeyFiles(tmp_path / "cluster.key")
    files.begin_list()
    return files


def rotate(files: KeyFiles, *, has_ended_earlier: bool) -> None:
    excluded = files.read().nodes.ended_serials
    made = Generation(2, b"2" * 32, Stage.RENEWED, has_ended_earlier=has_ended_earlier, excluded=excluded)
    files.change(lambda known: known.with_generation(made))


def test_after_a_revocation_until_the_old_key_has_ended(files: KeyFiles) -> None:
    files.change(lambda known: known.with_nodes(known.nodes.without(2, is_revoked=True)))
    with pytest.raises(RingsteadError, match="rotate --now"):
        check_may_invite(files.key_file)
    rotate(files, has_ended_earlier=False)
    with pytest.raises(RingsteadError, match="key cluster finish"):
        check_may_invite(files.key_file)
    rotate(files, has_ended_earlier=True)
    check_may_invite(files.key_file)


def test_after_an_ordinary_removal_only_during_a_rotations_grace(files: KeyFiles) -> None:
    files.change(lambda known: known.without([2]))
    check_may_invite(files.key_file)
    rotate(files, has_ended_earlier=False)
    with pytest.raises(RingsteadError, match="a removed machine of n2"):
        check_may_invite(files.key_file)
