"""`ringstead import swift`, from real Swift: repeated runs, races, failures and logins. For `make long`."""

# ruff: noqa: F811 (fixtures are imported)

from __future__ import annotations

import json
import signal
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.differential.conftest import real_swift, servers  # noqa: F401
from tests.differential.imported_account import FAR, LARGE, Move, fill, move  # noqa: F401
from tests.storage_node.served_devices import tls_contexts
from tests.support.line import Cut, Line
from tests.support.sizes import full_size_only

pytestmark = full_size_only


@pytest.fixture
def line(move: Move) -> Iterator[Line]:
    """The import reaches Swift through it."""
    line = Line("127.0.0.1", move.old.port)
    file = move.folder / "old"
    file.write_text(file.read_text().replace(f"http://127.0.0.1:{move.old.port}", line.url))
    yield line
    line.close()


def test_odd_names_and_headers_pass_unchanged(move: Move) -> None:
    """Also what HTTP libraries tidy up, refuse or drop."""
    old, container = move.old, "ü ?#%2F+[x]"
    old.put(container, x_container_meta_size="groß")
    names = ("..", "a/../b", "./c", "/d", "e//", "f\n\x1b[2J", "%41 +?#&", " ", "😀", "\uffff", "x" * 1024, "g;v=1")
    for name in names:
        old.put(f"{container}/{name}", name.encode())
    old.put(f"{container}/many", b"m", **{f"x_object_meta_{number}": "v" for number in range(90)})
    old.put(f"{container}/named", b"n", x_object_meta_z="", x_object_meta_Ärger="à", content_encoding="gzip")
    old.put(f"{container}/link", x_symlink_target=quote(f"{container}/%41 +?#&"))
    old.manifest(f"{container}/large", {"path": f"{container}/%41 +?#&"}, {"path": f"{container}/😀"})
    assert move.result("--container", container)["copied"] == len(names) + 4
    move.assert_same(container)
    assert move.result("--verify")["failed"] == []


def test_a_second_run_copies_changes_and_undoes_nothing(move: Move, line: Line) -> None:
    """New metadata needs no bytes; what clients wrote, changed or deleted in Ringstead stays so."""
    old, new = move.old, move.new
    old.put("past")
    old.put("c", x_versions_location="past", x_container_meta_a="1", x_container_meta_b="1", x_container_read=".r:*")
    for name in ("same", "posted", "replaced", "gone", "ours", "ours deleted", "both", "gone but ours"):
        old.put(f"c/{name}", b"first")
    move.result()
    old.do("POST", "c/posted", x_object_meta_new="1", content_type="a/b")
    old.put("c/replaced", b"second")
    old.put("c/both", b"second")
    old.do("DELETE", "c/gone")
    old.do("DELETE", "c/gone but ours")
    old.do("POST", "c", x_container_meta_a="2", x_remove_container_read="x")
    new.do("POST", "c", x_container_meta_b="ours")
    for name in ("ours", "both", "gone but ours"):
        new.do("POST", f"c/{name}", x_object_meta_by="client")
    new.do("DELETE", "c/ours deleted")
    line.requests.clear()
    result = move.result("--delete", code=1)
    assert [failure["key"] for failure in result["failed"]] == ["both"]
    assert (result["copied"], result["deleted"], result["kept"]) == (4, 1, 2)
    assert not [path for method, path in line.requests if method == "GET" and ("/posted" in path or "/same" in path)]
    assert new.do("GET", "c").lines == ["both", "gone but ours", "ours", "posted", "replaced", "same"]
    assert new.do("HEAD", "c/both").headers["x-object-meta-by"] == "client"
    headers = new.do("HEAD", "c").headers
    assert (headers["x-container-meta-a"], headers["x-container-meta-b"]) == ("2", "ours")
    assert "x-container-read" not in headers
    move.assert_same("past")
    move.result("--overwrite")
    new.do("DELETE", "c/gone but ours")
    move.assert_same("c", "past")


def test_a_client_that_writes_during_the_copy_wins(move: Move, line: Line) -> None:
    """Its write falls between the import's look and the import's write."""
    move.old.put("c")
    move.old.put("c/changed", b"first")
    move.result()
    move.old.put("c/changed", b"second")
    move.old.put("c/new", b"source")

    def meanwhile(method: str, path: str, body: bytes) -> bytes:
        if "/c/changed" in path:
            move.new.do("POST", "c/changed", x_object_meta_by="client")
        elif "/c/new" in path:
            move.new.put("c/new", b"client")
        return body

    line.harm = meanwhile
    assert move.failures().keys() == {"changed", "new"}
    assert [move.new.do("GET", f"c/{name}").body for name in ("changed", "new")] == [b"first", b"client"]


def test_versions_follow_the_source(move: Move) -> None:
    """Versioning that begins between two runs, new metadata, deleted versions, and a client's version on top."""
    old, new = move.old, move.new
    old.put("v")
    old.put("v/early", b"null")
    old.put("v/untouched", b"null")
    move.result()
    old.do("POST", "v", x_versions_enabled="true")
    old.put("v/early", b"covers it", x_delete_at=FAR)
    ids = [old.version("v/o", b"%d" % number) for number in range(7)]
    assert move.result()["copied"] == 9
    move.assert_same("v")
    old.do("POST", "v/o", x_object_meta_late="1")
    old.put("v/o", b"7")
    old.put("v/early", b"ends the expiry")
    old.do("DELETE", "v/o", query=f"version-id={ids[2]}")
    assert move.result()["gone"] == 1
    assert move.result("--delete")["deleted"] == 1
    move.assert_same("v")
    assert move.result("--verify")["failed"] == []
    old.put("v/o", b"8")
    new.put("v/o", b"client")
    new.do("DELETE", "v/o", query=f"version-id={ids[0]}")
    assert move.result()["kept"] == 1
    assert new.do("GET", "v/o").body == b"client"
    assert len(new.rows("v", "versions&prefix=o")) == 8


def test_what_is_current_at_the_source_is_current_here(move: Move) -> None:
    """A restored version, a name without a current version, and null versions while versioning is suspended."""
    old = move.old
    old.put("v", x_versions_enabled="true")
    for name in ("none", "restored", "suspended", "undeleted"):
        ids = [old.version(f"v/{name}", b"%d" % number) for number in range(4)]
        if name == "none":
            old.do("DELETE", "v/none", query=f"version-id={ids[-1]}")
        elif name != "suspended":
            if name == "undeleted":
                old.do("DELETE", "v/undeleted")
            old.do("PUT", f"v/{name}", query=f"version-id={ids[0]}")
    old.do("POST", "v", x_versions_enabled="false")
    old.put("v/suspended", b"null")
    move.result()
    for name in ("none", "restored", "suspended", "undeleted"):
        theirs, ours = old.ask("GET", f"v/{name}"), move.new.ask("GET", f"v/{name}")
        assert ours.status == theirs.status
        assert ours.status == 404 or ours.body == theirs.body
    assert move.new.do("HEAD", "v").headers["x-versions-enabled"] == "False"
    again = move.result("--delete")
    assert (again["copied"], again["deleted"]) == (0, 0)
    assert move.result("--verify")["failed"] == []


def test_latest_only_leaves_out_older_versions(move: Move) -> None:
    """And names whose newest version is a delete marker."""
    move.old.put("v", x_versions_enabled="true")
    for name in ("a", "a", "b"):
        move.old.put(f"v/{name}", b"data")
    move.old.do("DELETE", "v/b")
    assert move.result("--latest-only")["copied"] == 1


def test_verification_notices_a_byte_a_header_and_a_version(move: Move, line: Line) -> None:
    """Also a byte that the source's ETag does not tell of. It changes nothing."""
    fill(move.old)
    move.result()
    new = move.new
    new.put("h/o", b"twp")
    new.do("POST", "z/2", x_object_meta_added="1")
    new.do("POST", "a", x_container_meta_web_index="other.html")
    new.do("DELETE", "v/o", query=f"version-id={new.rows('v', 'versions')[-1]['version_id']}")
    line.harm = lambda method, path, body: b"x" + body[1:] if method == "GET" and "/z/1?" in path else body
    result = move.result("--verify", code=1)
    assert {(failure["bucket"].split("/")[1], failure["key"], failure["reason"]) for failure in result["failed"]} == {
        ("a", "", "the copy differs in X-Container-Meta-Web-Index"),
        ("h", "o", "the copy differs in content"),
        ("v", "o", "it is missing in Ringstead"),
        ("z", "1", "the copy differs in bytes"),
        ("z", "2", "the copy differs in X-Object-Meta-Added"),
    }
    assert new.do("GET", "h/o").body == b"twp"


@pytest.mark.parametrize("read_count", [2, 6, 12])
def test_a_killed_import_resumes_to_the_same_result(move: Move, line: Line, read_count: int) -> None:
    """kill -9 at three points of the copy."""
    containers = fill(move.old)
    seen: Counter[str] = Counter()

    def watch(method: str, path: str, body: bytes) -> bytes:
        seen["objects"] += "symlink=get" in path
        if seen["objects"] == read_count:
            process.kill()
        return body

    line.harm = watch
    with subprocess.Popen([sys.executable, "-m", "ringstead", *move.words("--parallel", "4")]) as process:
        assert process.wait(120) == -signal.SIGKILL
    result = move.result()
    assert (result["same"], result["changed_meanwhile"]) == (14, 0)
    move.assert_same(*containers)


def test_lost_notes_replace_nothing(move: Move) -> None:
    """Copies are recognized by their times and ids."""
    fill(move.old)
    move.result()
    move.state.unlink()
    result = move.result()
    assert (result["copied"], result["same"]) == (0, 14)


def test_an_expired_version_does_not_become_current(move: Move, line: Line) -> None:
    """Until its expirer comes, Swift lists it as the latest, and only the object's own address is 404."""
    move.old.put("v", x_versions_enabled="true")
    ids = [move.old.version("v/o", body) for body in (b"older", b"expired")]
    line.harm = lambda method, path, body: 404 if path.endswith("/v/o?symlink=get") else body
    for options in ((), ("--delete",)):
        assert move.result(*options)["failed"] == []
        assert move.new.ask("GET", "v/o").status == 404
    assert move.new.do("GET", "v/o", query=f"version-id={ids[1]}").body == b"expired"


def test_a_newest_version_that_is_only_listed_uncovers_none(move: Move, line: Line) -> None:
    """The older ones wait for a run in which the source serves it."""
    move.old.put("v", x_versions_enabled="true")
    ids = [move.old.version("v/o", body) for body in (b"older", b"newest")]
    line.harm = lambda method, path, body: 404 if f"version-id={ids[1]}" in path else body
    assert "would take its place" in move.failures()["o"]
    assert move.new.ask("GET", "v/o").status == 404
    line.harm = lambda method, path, body: body
    assert move.result()["copied"] == 2
    move.assert_same("v")


def test_a_failing_source_is_asked_again(move: Move, line: Line) -> None:
    """Rate limits, outages, an expired token, a cut connection and a damaged body, for listings and objects."""
    move.old.put("c")
    move.old.put("c/large", LARGE)
    move.old.put("c/small", b"small")
    move.old.put("c/rotten", b"rotten")
    counts: Counter[str] = Counter()

    def harm(method: str, path: str, body: bytes) -> bytes | int:
        if method != "GET" or "/v1/" not in path:
            return body
        counts[path] += 1
        if "/rotten" in path:
            return b"rottem"
        faults = [Cut(body[: len(body) // 2]), b"x" + body[1:], 503, 401, 498, 429, 498, 498]
        return faults[counts[path] - 1] if counts[path] <= len(faults) and body else body

    line.harm = harm
    assert move.failures() == {"rotten": "the source: its content does not match its ETag"}
    assert [move.new.ask("GET", f"c/{name}").body for name in ("large", "small")] == [LARGE, b"small"]
    assert move.new.ask("HEAD", "c/rotten").status == 404
    assert sum(path == "/auth/v1.0" for _, path in line.requests) > 1


def test_a_late_listing_deletes_nothing(move: Move, line: Line) -> None:
    """An object that is not listed stays, and one that is only listed is counted."""
    move.old.put("c")
    move.old.put("c/o", b"data")
    move.result()
    line.harm = lambda method, path, body: body.replace(b'"name": "o"', b'"name": "p"')
    result = move.result("--delete")
    assert (result["deleted"], result["only_listed"], result["changed_meanwhile"]) == (0, 1, 0)
    assert move.new.do("GET", "c").lines == ["o"]


def test_broken_references_are_reported(move: Move) -> None:
    """--skip-unreadable accepts what the source has lost, but not what was only left out."""
    old = move.old
    old.put("c")
    old.put("segments")
    etag = old.put("segments/lost", b"1").headers["etag"]
    old.put("segments/kept", b"2")
    old.manifest("c/broken", {"path": "segments/lost"})
    old.manifest("c/around", {"path": "c/broken"})
    old.manifest("c/whole", {"path": "segments/kept"})
    old.put("c/static", x_symlink_target="segments/lost", x_symlink_target_etag=etag)
    old.put("c/dangling", x_symlink_target="segments/lost")
    old.do("DELETE", "segments/lost")
    failures = move.failures("--skip-unreadable", "--exclude", "segments")
    assert failures.keys() == {"around", "broken", "static", "whole"}
    assert "/segments/kept" in failures["whole"]
    move.result("--skip-unreadable")
    move.result("--skip-unreadable", "--verify")
    assert move.new.do("GET", "c").lines == ["dangling", "whole"]


def test_several_accounts_with_acls_quotas_and_links(move: Move) -> None:
    """Nothing is copied while an entry is unmapped. A quota that is used up does not stop the copy."""
    old, new = move.old, move.new
    other, other_new = move.accounts()
    move.log_in("ops:root", "ops:root")
    other.put("t")
    etag = other.put("t/o", b"data").headers["etag"]
    old.put("c", x_container_write=f"{other.project},{other.project}:guest,stranger:x,*:*")
    old.put("c/link", x_symlink_target="t/o", x_symlink_target_account=other.account, x_symlink_target_etag=etag)
    other.do("POST", "t", x_container_meta_quota_bytes="1", x_container_meta_access_control_allow_origin="https://a.b")
    other.do("POST", "", x_account_quota_bytes="2", x_account_quota_count_policy_cold="3")
    old.do("POST", "", x_account_access_control=json.dumps({"read-only": [f"{other.project}:guest"], "admin": ["x"]}))
    (move.folder / "accounts").write_text(f"# two\n{old.account}={new.account}\n{other.account}={other_new.account}\n")
    words = ("--account", f"@{move.folder / 'accounts'}", "--map-user", f"{other.project}:guest=art:bob")
    refused = move.run(*words)
    assert (refused.code, "stranger:x *:*" in refused.out, "--skip-unmapped" in refused.error) == (2, True, True)
    assert new.ask("HEAD", "c").status == 404
    move.result(*words, "--skip-unmapped")
    assert new.do("GET", "c/link").body == b"data"
    assert new.do("HEAD", "c").headers["x-container-write"] == f"{other_new.project}:*,art:bob"
    assert new.do("HEAD", "").headers["x-account-access-control"] == '{"read-only":["art:bob"]}'
    assert other_new.do("HEAD", "").headers["x-account-quota-count-policy-cold"] == "3"
    assert other_new.ask("PUT", "t/more", b"data").status == 413
    assert move.result(*words, "--verify")["failed"] == []


def test_nothing_is_opened_or_mixed_without_merge(move: Move) -> None:
    """A public container here, other objects here, and a signing key for containers that were here before."""
    for name in ("public", "taken"):
        move.old.put(name)
    move.old.do("POST", "", x_account_meta_temp_url_key="secret")
    move.new.put("public", x_container_read=".r:*")
    move.new.put("taken")
    move.new.put("taken/o")
    move.new.put("private")
    (account,) = move.result("--dry-run")["accounts"]
    losses = [loss["option"] for plan in (account, *account["containers"]) for loss in plan["not_taken_over"]]
    assert losses == ["--merge"] * 3
    assert move.run().code == 2
    done = move.run("--merge")
    assert (done.code, "secret" in done.out + done.error) == (0, False)
    assert b"secret" not in move.state.read_bytes()


def test_keystone_over_tls(move: Move, tmp_path: Path) -> None:
    """The catalog names the account. An unknown certificate and a wrong password end in one line without the secret."""
    move.old.put("c")
    move.old.put("c/o", b"data")
    url = f"http://127.0.0.1:{move.old.port}/v1/{move.old.account}"
    endpoints = [{"interface": "public", "region": name, "url": url if name == "b" else "unused"} for name in "ab"]
    catalog = json.dumps({"token": {"catalog": [{"type": "object-store", "endpoints": endpoints}]}}).encode()
    user = {"name": "ada", "domain": {"id": "default"}, "password": "right-secret"}
    expected = {
        "identity": {"methods": ["password"], "password": {"user": user}},
        "scope": {"project": {"name": "lab", "domain": {"name": "Uni"}}},
    }

    class Keystone(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            asked = self.path, json.loads(self.rfile.read(int(self.headers["content-length"])))
            self.send_response_only(201 if asked == ("/v3/auth/tokens", {"auth": expected}) else 401)
            self.send_header("X-Subject-Token", move.old.token)
            self.send_header("Content-Length", str(len(catalog)))
            self.end_headers()
            self.wfile.write(catalog)

    with ThreadingHTTPServer(("127.0.0.1", 0), Keystone) as keystone:
        keystone.socket = tls_contexts(tmp_path)[0].wrap_socket(keystone.socket, server_side=True)
        threading.Thread(target=keystone.serve_forever, daemon=True).start()
        values = f"OS_AUTH_URL=https://127.0.0.1:{keystone.server_port}/v3\nOS_USERNAME=ada\nOS_PROJECT_NAME=lab\n"
        values += "OS_PROJECT_DOMAIN_NAME=Uni\nOS_REGION_NAME=b\n"
        try:
            (tmp_path / "old").write_text(f"{values}OS_PASSWORD=wrong-secret\n")
            assert "VERIFY_FAILED" in move.run().error
            refused = move.run("--ca", str(tmp_path / "tls.pem"))
            assert (refused.code, "refuses" in refused.error, "secret" in refused.error) == (1, True, False)
            (tmp_path / "old").write_text(f"{values}OS_PASSWORD=right-secret\nOS_CACERT={tmp_path / 'tls.pem'}\n")
            assert move.result()["copied"] == 1
        finally:
            keystone.shutdown()
