"""`ringstead bucket convert` on a running cluster."""

from __future__ import annotations

import json
import urllib.request

import pytest

from ringstead.cli import cli
from tests.conftest import ClusterFactory
from tests.support.bodies import MIB, some_bytes
from tests.support.command_line import Answer, call

pytestmark = pytest.mark.cluster


def test_a_bucket_is_converted_by_the_daemon(make_cluster: ClusterFactory) -> None:
    """It starts paused, and goes on when told to. Clients see the same object afterwards."""
    cluster = make_cluster("--workers", "1")
    (url, token), data = cluster.log_in(), some_bytes(MIB)

    def swift(method: str, path: str, body: bytes | None = None):
        request = urllib.request.Request(url + path, body, {"X-Auth-Token": token}, method=method)
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.headers["Last-Modified"], answer.headers["X-Timestamp"], answer.headers["ETag"], answer.read()

    def run(words: str) -> Answer:
        return call(cli, [*words.split(), "--data", str(cluster.data)])

    assert run("storage-policy create ec --ec 4+2").code == run("bucket create media --project admin").code == 0
    swift("PUT", "/media/a", data)
    before, listing = swift("GET", "/media/a"), swift("GET", "/media?format=json")[-1]
    for words, reason in (
        ("media", "no conversion"),
        ("media --policy nope", "no storage policy 'nope'"),
        ("missing --policy ec", "no bucket"),
        ("--wait", "name a bucket"),
        ("media --policy ec --rate 0", "at least 1K"),
    ):
        assert reason in run(f"bucket convert {words}").error
    paused = run("bucket convert media --policy ec --pause --rate 20M").out
    assert "still finish" in paused
    assert "--resume" in paused
    assert "paused" in run("bucket convert").out
    assert "Converted 1 object" in run("bucket convert media --resume --wait").out
    done = json.loads(run("bucket convert media --json").out)
    assert (done["state"], done["policy"], done["converted_bytes"], done["bytes_per_s"]) == (
        "done",
        "ec",
        MIB,
        20 * MIB,
    )
    assert (swift("GET", "/media/a"), swift("GET", "/media?format=json")[-1]) == (before, listing)
    assert json.loads(run("daemon converter --json").out)["statistics"]["converted"] == 1
    run("bucket storage-policy media default")
    assert json.loads(run("bucket convert --json").out) == []
