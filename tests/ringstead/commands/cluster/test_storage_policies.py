"""`ringstead storage-policy` and the policy of buckets, on a running cluster."""

from __future__ import annotations

import json

import pytest

from ringstead.cli import cli
from tests.conftest import ClusterFactory
from tests.support.command_line import Answer, call

pytestmark = pytest.mark.cluster


def test_from_the_plan_to_a_coded_bucket(make_cluster: ClusterFactory) -> None:
    """The recommended command works on the default cluster, and buckets get the policy that was chosen for them."""
    cluster = make_cluster("--workers", "1", "--device-classes", "ssd,hdd")

    def run(words: str) -> Answer:
        return call(cli, [*words.split(), "--data", str(cluster.data)])

    def answer(words: str):
        done = run(f"{words} --json")
        assert done.code == 0, done.error
        return json.loads(done.out)

    plan = answer("storage-policy plan")
    assert "3 replicas on hdd" in [one["layout"] for one in plan["layouts"]]
    assert plan["recommended"]["usable_bytes"] == pytest.approx(2 * plan["layouts"][0]["usable_bytes"])
    assert answer("bucket create before --project admin")["policy"] == "default"
    assert answer(plan["recommended"]["command"].removeprefix("ringstead "))["zone_safe"]
    assert "--force" in run("storage-policy create thin --ec 5+1").error
    assert not answer("storage-policy create thin --ec 5+1 --force --storage-class ONEZONE_IA")["zone_safe"]
    assert answer("storage-policy show THIN")["survives"] == {"devices": 1, "nodes": 0, "zones": 0}
    assert "skip objects in GLACIER" in run("storage-policy create ice --replicas 3 --storage-class glacier").out
    answer("storage-policy delete ice")
    answer("bucket create after --project admin")
    answer("bucket create chosen --project admin --policy thin")
    answer("bucket storage-policy before thin")
    answer("storage-policy delete thin")
    listed = {one["bucket"]: one["policy"] for one in answer("bucket storage-policy --project admin")}
    assert listed == {"after": "ec-4-2", "before": "thin", "chosen": "thin"}
    assert [(one["name"], one["default"]) for one in answer("storage-policy list")] == [
        ("default", False),
        ("ec-4-2", True),
    ]
    for words, reason in (
        ("storage-policy create x", "either --ec"),
        ("storage-policy create x --ec 4", "write K+M"),
        ("storage-policy create x --ec 20+2", "at most 16"),
        ("storage-policy default thin", "no storage policy 'thin'"),
        ("bucket create after --project admin", "exists"),
        ("bucket create A --project admin", "lower-case"),
        ("bucket create other --project nobody", "no project"),
        ("bucket storage-policy missing default", "no bucket"),
    ):
        assert reason in run(words).error
