"""Usage through the command and the API of a cluster that is killed."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import boto3
import httpx
import pytest
from botocore.config import Config

from proxy.metering.counters import Counters
from proxy.metering.ledger import Ledger
from ringstead.api.usage.report import parse_period, report
from scheduler.requests.servers import DeleteServer
from tests.ringstead.api.support import served_api
from tests.support.small_cluster import small_cluster

NOW_S = datetime(2026, 12, 24, 18, tzinfo=UTC).timestamp()


@pytest.mark.parametrize("start", ["", "2026-11", " 2026/11/1 ", "2026-11-01t00:00z", "2026-11-01 01:00+01:00"])
def test_a_month_can_be_written_in_many_ways(start):
    """All mean November."""
    assert len(parse_period(start, "2026-12", NOW_S).hours) == 30 * 24


@pytest.mark.parametrize("start", ["1.11.2026", "2026-13", "0001-01-01", "2027-01"])
def test_other_periods_are_refused(start):
    """A day that could be read two ways is not guessed."""
    with pytest.raises(ValueError, match=r"write it like|must be before"):
        parse_period(start, "", NOW_S)


async def test_a_service_account_counts_for_its_project(tmp_path):
    """Both accounts make one line."""
    async with small_cluster(3) as small:
        counters = Counters(tmp_path, lambda: NOW_S)
        for account in ("AUTH_art", "SERVICE_art"):
            counters.count(account, "GET", 10, 100)
        [line] = await report(Ledger(small.store, counters), {}, parse_period("2026-12", "", NOW_S + 3600))
    assert (line.project, line.reads, line.sent_bytes) == ("art", 2, 200)


@pytest.mark.cluster
def test_figures_are_exact_after_kill_9(make_cluster):
    """Requests of both APIs count for the bucket's project, and refused ones for nobody."""
    cluster = make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=True, api=True)
    url, token = cluster.log_in()
    keys = {name: cluster.credentials[name.upper()] for name in ("aws_access_key_id", "aws_secret_access_key")}
    s3 = boto3.client("s3", "us-east-1", endpoint_url=cluster.endpoint, config=Config(signature_version="s3v4"), **keys)
    presigned = s3.generate_presigned_url("get_object", {"Bucket": "open", "Key": "a"})
    with httpx.Client(headers={"X-Auth-Token": token}, timeout=120, trust_env=False) as client:
        client.put(f"{url}/open", headers={"X-Container-Read": ".r:*"}).raise_for_status()
        client.put(f"{url}/open/a", content=bytes(300_000)).raise_for_status()
        for path, status in ((f"{url}/open/a", 200), (presigned, 200), (url, 401)):
            assert httpx.get(path, timeout=120, trust_env=False).status_code == status
    cluster.kill_all()
    cluster.start()
    [line] = json.loads(cluster.ringstead("usage", "--start", "2020-01", "--json").stdout)["projects"]
    assert (line["project"], line["reads"], line["writes"]) == ("admin", 2, 2)
    assert (line["received_bytes"] // 10_000, line["sent_bytes"] // 10_000) == (30, 60)
    with httpx.Client(
        base_url=cluster.api_url, headers={"X-Auth-Token": token}, timeout=120, trust_env=False
    ) as client:
        [shown] = client.get("/usage/v1/projects/admin?start=2020-01").json()["projects"]
    assert {**shown, "object_gib_hours": 0} == {**line, "object_gib_hours": 0}
    assert cluster.ringstead("usage", "--csv", "--project", "=1+1").stdout.splitlines()[1].startswith("'=1+1,0")


@pytest.mark.slow
async def test_a_deleted_server_stays_in_the_usage(tmp_path):
    """In Nova's form, for its project and for administrators."""
    async with served_api(tmp_path) as api:
        alice, admin = await api.user(), await api.user("ops", "root", admin=True)
        for name in ("gone", "web"):
            await api.cloud.create(name)
        await api.cloud.do(DeleteServer("gone", "demo"))
        path = "/compute/v2.1/os-simple-tenant-usage"
        usage = (await alice.get(f"{path}/demo?start=2020-01-01T00:00:00")).json()["tenant_usage"]
        assert [(each["name"], each["flavor"], each["state"]) for each in usage["server_usages"]] == [
            ("gone", "small", "terminated"),
            ("web", "small", "active"),
        ]
        assert usage["total_memory_mb_usage"] == pytest.approx(256 * sum(s["hours"] for s in usage["server_usages"]))
        assert [each["tenant_id"] for each in (await admin.get(path)).json()["tenant_usages"]] == ["demo"]
        assert (await admin.get(f"{path}/ops")).json() == {"tenant_usage": {}}
