"""Clients use a bucket while its objects are still in a real MinIO."""

from __future__ import annotations

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import requests

from ringstead.cli import cli
from tests.ringstead.commands.imports.conftest import Move, refusal
from tests.support.cluster import TestCluster
from tests.support.command_line import Answer, call
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.cluster
START = ("--read-through", "--no-copy")
TAGS = {"TagSet": [{"Key": "a", "Value": "b"}]}


def fill(move: Move, *keys: str) -> None:
    """Create the old bucket, with objects that hold their own names."""
    move.old.create_bucket(Bucket=move.bucket)
    for key in keys:
        move.old.put_object(**move.at(key), Body=key.encode(), Metadata={"colour": "blue"}, Tagging="a=b")


def names(move: Move, **query: Any) -> list[str]:
    """Keys and prefixes of all pages."""
    pages = move.new.get_paginator("list_objects_v2").paginate(Bucket=move.bucket, **query)
    rows = [[*page.get("Contents", ()), *page.get("CommonPrefixes", ())] for page in pages]
    return [name for page in rows for name in sorted(row.get("Key") or row["Prefix"] for row in page)]


def finish(move: Move, cluster: TestCluster, *words: str) -> Answer:
    return call(cli, ("import", "finish", move.bucket, "--data", str(cluster.data), *words))


def test_both_dialects_read_through(move: Move, cluster: TestCluster) -> None:
    """HEAD, ranges, copies and conditions see old objects; without the source, what was read stays and the rest is 503."""
    new, at = move.new, move.at
    fill(move, "a +%ü", "copied", "head", "lock", "posted", "swift")
    for key in ("empty", "folder/"):
        move.old.put_object(**at(key), Body=b"")
    large = move.put_parts("large", ServerSideEncryption="AES256")
    move.result(*START)
    url, token = cluster.log_in()

    def swift(method: str, path: str, **headers: str) -> requests.Response:
        return requests.request(
            method, f"{url}/{move.bucket}{path}", headers={"X-Auth-Token": token, **headers}, timeout=60
        )

    assert swift("GET", "").text.splitlines() == names(move)
    assert len(names(move)) == 9
    assert (move.read("a +%ü").decode(), move.read("empty")) == ("a +%ü", b"")
    assert new.head_object(**at("head"))["Metadata"] == {"colour": "blue"}
    assert new.get_object_tagging(**at("head"))["TagSet"] == TAGS["TagSet"]
    assert swift("HEAD", "/head").headers["X-Object-Meta-Colour"] == "blue"
    assert swift("GET", "/swift").content == b"swift"
    assert swift("POST", "/posted", **{"X-Object-Meta-Colour": "red"}).status_code == 202
    assert [swift("DELETE", "/folder/").status_code for _ in range(2)] == [204, 404]
    assert large[100:120] in swift("GET", "/large", Range="bytes=0-9,100-119").content
    assert move.read("large", Range="bytes=-20") == large[-20:]
    new.put_object_tagging(**at("large"), Tagging=TAGS)  # waits for the copy
    new.copy_object(**at("copy"), CopySource=at("copied"))
    assert refusal(new.put_object, **at("lock"), Body=b"", IfNoneMatch="*") == "PreconditionFailed"
    new.put_object(**at("lock"), Body=b"mine", IfMatch=new.head_object(**at("lock"))["ETag"])
    for key in ("missing", "a//b", f"../{move.bucket}/head"):
        assert refusal(move.read, key) == "NoSuchKey"
    assert requests.get(f"{cluster.endpoint}/{move.bucket}/head", timeout=60).status_code == 403

    move.line.harm = lambda method, path, body: None
    assert [move.read(key) for key in ("swift", "copy", "lock", "posted")] == [b"swift", b"copied", b"mine", b"posted"]
    assert move.read("large") == large
    there, here = (client.head_object(**at("large")) for client in (move.old, new))
    assert (here["ETag"], here["ServerSideEncryption"]) == (there["ETag"], "AES256")
    assert refusal(move.read, "head") == refusal(names, move) == "ServiceUnavailable"
    assert swift("GET", "/missing").status_code == 503
    new.put_object(**at("written"), Body=b"x")
    new.delete_object(**at("head"))
    assert refusal(move.read, "head") == "NoSuchKey"
    assert "--force" in finish(move, cluster).error


def test_clients_win_against_a_copy_in_flight(move: Move) -> None:
    """A write or deletion stays although a read or the import had the old bytes in hand; damaged bytes are not stored."""
    fill(move, "read-deleted", "read-written", "import-deleted", "import-written", "damaged")
    move.result(*START)
    move.line.harm = lambda method, path, body: b"DAMAGED" if body == b"damaged" else body
    assert refusal(move.new.put_object_tagging, **move.at("damaged"), Tagging=TAGS) == "ServiceUnavailable"
    for kind in ("read", "import"):
        keys = [f"{kind}-deleted", f"{kind}-written"]
        reached, go_on = threading.Barrier(3), threading.Event()

        def harm(method: str, path: str, body: bytes, state: Any = (keys, reached, go_on)) -> bytes:
            if body.decode() in state[0] and not state[2].is_set():
                state[1].wait(60)
                state[2].wait(60)
            return body

        move.line.harm = harm
        with ThreadPoolExecutor() as pool:
            running = [pool.submit(move.read, key) for key in keys] if kind == "read" else [pool.submit(move.result)]
            reached.wait(60)
            move.new.delete_object(**move.at(keys[0]))
            move.new.put_object(**move.at(keys[1]), Body=b"client")
            go_on.set()
        assert all(task.result() for task in running)
        assert (refusal(move.read, keys[0]), move.read(keys[1])) == ("NoSuchKey", b"client")
    assert names(move) == ["damaged", "import-written", "read-written"]
    assert move.read("damaged") == b"damaged"


@full_size_only
def test_a_migration_from_start_to_finish(move: Move, cluster: TestCluster) -> None:
    """Under random reads, writes and deletions the bucket equals a dictionary, also after the import and its end."""
    fill(move, "early")
    move.result()
    move.new.delete_object(**move.at("early"))
    keys = [f"{folder}{name}" for folder in ("", "d/", "d/e/", "d-", "f/") for name in "xy"]
    model = {key: key.encode() for key in (*keys, "untouched")}
    for key, body in model.items():
        move.old.put_object(**move.at(key), Body=body)
    move.result(*START)
    draw = random.Random(14)
    for step in range(30):
        key, action = draw.choice(keys), draw.choice(("get", "put", "delete", "delete"))
        if action == "put":
            model[key] = b"%d" % step
            move.new.put_object(**move.at(key), Body=model[key])
        elif action == "delete":
            model.pop(key, None)
            move.new.delete_object(**move.at(key))
        else:
            assert (move.read(key) if key in model else refusal(move.read, key)) == model.get(key, "NoSuchKey")
        prefix = draw.choice(("", "d", "d/"))
        rolled = {prefix + "".join(key[len(prefix) :].partition("/")[:2]) for key in model if key.startswith(prefix)}
        assert names(move, Prefix=prefix, Delimiter="/", MaxKeys=draw.randint(1, 4)) == sorted(rolled)

    assert f"{move.line.url}/{move.bucket}" in call(cli, ("import", "status", "--data", str(cluster.data))).out
    assert "run the import again" in finish(move, cluster).error
    assert move.run("--overwrite").code == move.run("--tags").code == 2
    move.state.unlink()
    assert move.result("--merge")["changed_meanwhile"] == 0
    model["untouched"] = b"a late write to the old server"
    move.old.put_object(**move.at("untouched"), Body=model["untouched"])
    assert "lacks 1 object" in finish(move, cluster).error
    assert move.result()["copied"] == 1
    assert finish(move, cluster).code == 0
    move.state.unlink()
    assert "its migration was finished" in move.run().out
    move.line.harm = lambda method, path, body: None
    assert {key: move.read(key) for key in names(move)} == model


@full_size_only
def test_old_objects_free_no_quota(move: Move, cluster: TestCluster) -> None:
    """Overwriting what is not stored here counts in full, and an object that does not fit is still readable."""
    fill(move, "longer than the quota")
    move.result("--no-copy")
    url, token = cluster.log_in()
    quota = {"X-Auth-Token": token, "X-Container-Meta-Quota-Bytes": "5"}
    requests.post(f"{url}/{move.bucket}", headers=quota, timeout=60).raise_for_status()
    move.result(*START)
    assert refusal(move.new.put_object, **move.at("longer than the quota"), Body=b"x" * 10) == "QuotaExceeded"
    assert move.read("longer than the quota") == b"longer than the quota"


def test_versions_read_through(move: Move, cluster: TestCluster) -> None:
    """Old versions can be listed, read and deleted at once, keep their locks, and arrive below what clients wrote."""
    old, new, at = move.old, move.new, move.at
    old.create_bucket(Bucket=move.bucket, ObjectLockEnabledForBucket=True)
    keys = ("deleted", "read", "rolled-back", "tagged", "undeleted", "written")
    for key in keys:
        for body in (b"1", b"2"):
            old.put_object(**at(key), Body=body)
    old.put_object_legal_hold(**at("read"), LegalHold={"Status": "ON"})
    old.delete_object(**at("undeleted"))
    move.result(*START)
    assert move.history(new) == move.history(old)
    listed = new.list_object_versions(Bucket=move.bucket)
    ids = {key: [row["VersionId"] for row in listed["Versions"] if row["Key"] == key] for key in keys}
    assert refusal(new.delete_bucket, Bucket=move.bucket) == "BucketNotEmpty"

    assert move.read("read", VersionId=ids["read"][1]) == b"1"
    for _ in ("at the source", "stored here"):
        assert refusal(new.delete_object, **at("read"), VersionId=ids["read"][0]) == "AccessDenied"
        assert move.read("read") == b"2"
    assert refusal(move.read, "undeleted") == "NoSuchKey"
    new.delete_object(**at("undeleted"), VersionId=listed["DeleteMarkers"][0]["VersionId"])
    new.delete_object(**at("rolled-back"), VersionId=ids["rolled-back"][0])
    new.delete_object(**at("deleted"))
    new.put_object(**at("written"), Body=b"3")
    new.put_object_tagging(**at("tagged"), VersionId=ids["tagged"][1], Tagging=TAGS)
    expected = {"read": b"2", "rolled-back": b"1", "tagged": b"2", "undeleted": b"2", "written": b"3"}
    assert {key: move.read(key) for key in names(move)} == expected
    before = move.history(new)
    assert len(before) == 13

    assert "lacks 6 versions" in finish(move, cluster).error
    result = move.result()
    assert (result["copied"], result["kept"]) == (6, 2)
    assert finish(move, cluster).code == 0
    assert move.history(new) == before
    assert {key: move.read(key) for key in names(move)} == expected
