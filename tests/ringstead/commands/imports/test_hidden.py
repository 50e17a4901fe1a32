"""Key lists, and which keys are asked for beside a listing."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringstead.commands.imports.compare import Listed
from ringstead.commands.imports.hidden import read_key_list, with_hidden
from ringstead.errors import UsageError


def test_only_keys_that_can_be_hidden_are_probed() -> None:
    """Those are hinted keys, and noted keys below a listed one; the order stays."""
    listed = [Listed(key, "", 0, 0) for key in ("a", "a-b", "c")]
    rows = with_hidden(listed, ["b", "c"], ["a", "a/", "a/x/y", "ab/x"], lambda key: [Listed(key, "?", 0, 0)])
    assert [row.key + row.etag for row in rows] == ["a", "a-b", "a/x/y?", "b?", "c"]


def test_a_key_list_keeps_keys_as_written(tmp_path: Path) -> None:
    """Spaces belong to the key; a byte-order mark, comments and empty lines do not count."""
    (tmp_path / "keys").write_text("\ufeff# keys\r\ns3://b/a b \r\n\r\nb/c\tv1\nb/c\tv2")
    assert read_key_list(tmp_path / "keys") == {"b": {"a b ": [], "c": ["v1", "v2"]}}


@pytest.mark.parametrize("line", ["key", "/key", "b/../key", "b/" + "x" * 1025], ids=range(4))
def test_a_bad_line_is_named(tmp_path: Path, line: str) -> None:
    """By its number."""
    (tmp_path / "keys").write_text(f"b/good\n{line}\n")
    with pytest.raises(UsageError, match="line 2"):
        read_key_list(tmp_path / "keys")
