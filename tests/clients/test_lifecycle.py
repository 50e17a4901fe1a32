"""Lifecycle rules with real clients, on a cluster whose day lasts some seconds."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

import pytest

from tests.clients.test_libraries import s3_client, swift_connection
from tests.support.cluster import TestCluster
from tests.support.waiting import until

pytestmark = pytest.mark.cluster
DAY = "lifecycle_day_s = 4.0\n"
RULES = [
    {"ID": "tmp", "Status": "Enabled", "Filter": {"Prefix": "tmp/"}, "Expiration": {"Days": 1}},
    {
        "ID": "scratch",
        "Status": "Enabled",
        "Filter": {"And": {"Tags": [{"Key": "kind", "Value": "scratch"}], "ObjectSizeGreaterThan": 3}},
        "Expiration": {"Days": 1},
    },
    {
        "ID": "uploads",
        "Status": "Enabled",
        "Filter": {},
        "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1},
    },
]


def test_rules_set_by_boto3(make_cluster: Callable[..., TestCluster]) -> None:
    """What is due goes, also what was there before and what Swift sees; all else stays."""
    cluster = make_cluster("--devices-per-zone", "1")
    cluster.stop()
    for name, more in (("proxy-1", ""), ("proxy-2", ""), ("daemons", "lifecycle_interval_s = 0.5\n")):
        path = cluster.data / "config" / f"{name}.toml"
        if path.exists():
            path.write_text(path.read_text() + DAY + more)
    cluster.start()
    s3, swift = s3_client(cluster), swift_connection(cluster)
    s3.create_bucket(Bucket="photos")
    s3.put_object(Bucket="photos", Key="tmp/old", Body=b"there before the rules")
    swift.put_object("photos", "tmp/from swift", b"data")
    s3.put_object(Bucket="photos", Key="small", Body=b"abc", Tagging="kind=scratch")
    s3.create_multipart_upload(Bucket="photos", Key="unfinished")
    s3.put_bucket_lifecycle_configuration(Bucket="photos", LifecycleConfiguration={"Rules": RULES})
    assert s3.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"] == RULES
    tagged = s3.put_object(Bucket="photos", Key="large", Body=b"abcd", Tagging="kind=scratch")
    assert 'rule-id="scratch"' in tagged["Expiration"]
    assert "Expiration" not in s3.head_object(Bucket="photos", Key="small")
    for key in ("tmp/old", "tmp/from swift", "large"):
        s3.get_waiter("object_not_exists").wait(Bucket="photos", Key=key, WaiterConfig={"Delay": 1, "MaxAttempts": 60})

    def statistics() -> dict[str, Any]:
        return json.loads(cluster.ringstead("daemon", "lifecycle", "--json").stdout)["statistics"]

    def listed() -> list[str]:
        return [item["name"] for item in swift.get_container("photos")[1]]

    # An object goes before its row, and is counted once its whole page is done.
    until(lambda: listed() == ["small"], listed)
    until(lambda: sum(statistics()["expired"].values()) == 3, statistics)
    until(lambda: "Uploads" not in s3.list_multipart_uploads(Bucket="photos"), statistics)
