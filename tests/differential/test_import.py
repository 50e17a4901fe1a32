"""`ringstead import swift`, from real Swift. `make long` runs more: tests/ringstead/commands/imports/test_swift.py."""

from __future__ import annotations

from tests.differential.imported_account import FAR, Move, fill, move  # noqa: F401 (a fixture)


def test_an_account_arrives_whole(move: Move) -> None:  # noqa: F811
    """Clients read the same on both servers, with the same times and version ids, and a second run copies nothing."""
    containers = fill(move.old)
    move.old.do("POST", "", x_account_meta_temp_url_key="secret")
    first = move.result()
    assert (first["copied"], first["same"], first["failed"]) == (14, 14, [])
    move.assert_same(*containers)
    for path, header in (
        ("", "x-account-meta-temp-url-key"),
        ("a", "x-container-read"),
        ("a", "x-container-meta-web-index"),
        ("h", "x-history-location"),
        ("z", "x-storage-policy"),
    ):
        assert move.new.do("HEAD", path).headers[header] == move.old.do("HEAD", path).headers[header]
    assert move.new.do("HEAD", "v/o", x_ringstead_import=f"version {_newest(move)}").headers["x-delete-at"] == FAR
    assert move.result()["copied"] == 0
    assert move.result("--verify")["same"] == 14


def _newest(move: Move) -> str:  # noqa: F811
    return move.servers.ours.run(move.servers.ours.store.head_object, move.new.account, b"v", b"o").version
