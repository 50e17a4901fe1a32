"""What `ringstead status` says about other sites."""

import json

import requests

from proxy.sites.watch import LinkReport
from proxy.store.names import RESERVED_ACCOUNT
from ringstead.cli import cli
from ringstead.commands.cluster.status_replication import link_lines
from ringstead.health.findings import link_findings
from tests.support.command_line import call
from tests.support.link_statuses import NOW_US, link_status
from tests.support.minio import s3_client
from tests.support.waiting import until


def test_the_lines_are_few_and_safe_for_a_terminal():
    """Five links at most are named, backups by what they are, and control characters are escaped."""
    statuses = [
        link_status("server-backups", account=RESERVED_ACCOUNT, backlog=2, age_s=120, problem="down"),
        link_status("a\x1b[2J", age_s=5, failure="no\nroom"),
        *[link_status("old", backlog=9, age_s=9000, enabled=False)] * 5,
        link_status("fine"),
    ]
    assert [line.strip() for line, _ in link_lines(LinkReport(statuses), NOW_US)] == [
        "remotes    8 targets, 2 waiting, 1 failed, the oldest for 2 min",
        "server backups to b/copy: blocked, 2 waiting, the oldest for 2 min (down)",
        r"demo/a\x1b[2J to b/copy: failing, 0 waiting, 1 failed, the oldest for 5 s (no\nroom)",
        *["demo/old to b/copy: paused"] * 3,
        "and 2 more (`ringstead bucket replicate`)",
    ]
    assert [[one.text for one in link_findings(LinkReport(statuses[first:]))] for first in range(3)] == [
        ["replication to 2 targets is blocked or failing"],
        [r"replication of demo/a\x1b[2J to b/copy fails for 1 key"],
        [],
    ]


def test_unread_links_do_not_pass_for_none():
    """Only a cluster that is known to have no links gets no line."""
    assert link_lines(LinkReport(), NOW_US) == []
    assert "unknown" in link_lines(LinkReport(complete=False), NOW_US)[0][0]


def test_a_dead_remote_is_no_risk_to_the_data_here(make_cluster, monkeypatch):
    """Status and metrics show the blocked link and its backlog, while `--strict` passes and the cluster's status is 0."""
    sites = here, there = [make_cluster("--zones", "1", "--devices-per-zone", "1", "--workers", "1") for _ in range(2)]
    keys = [(site.credentials["AWS_ACCESS_KEY_ID"], site.credentials["AWS_SECRET_ACCESS_KEY"]) for site in sites]
    monkeypatch.setenv("RINGSTEAD_REMOTE_ACCESS_KEY", keys[1][0])
    monkeypatch.setenv("RINGSTEAD_REMOTE_SECRET_KEY", keys[1][1])
    s3 = s3_client(here.endpoint, *keys[0])

    def run(words):
        answer = call(cli, [*words.split(), "--data", str(here.data)])
        assert answer.code == 0, answer
        return answer.out

    def metrics():
        return requests.get(f"{here.endpoint}/metrics").text.splitlines()

    s3.create_bucket(Bucket="photos")
    s3.put_object(Bucket="photos", Key="a")
    run(f"remote add b {there.endpoint}")
    run("daemon mirror pause")
    run("bucket replicate photos --to b/copy --create")
    there.kill_all()
    run("daemon mirror resume")
    expected = {'ringstead_remote_blocked_links{remote="b"} 1.0', "ringstead_cluster_status 0.0"}
    until(lambda: expected <= set(metrics()), lambda: expected - set(metrics()))
    text = run("status --strict")
    assert text.startswith("all data has 1 copy, but replication of ")
    assert "/photos to b/copy: blocked, 1 waiting, the oldest for " in text
    shown = json.loads(run("status --json"))
    found = shown["replication"]
    assert (shown["healthy"], found["complete"], found["backlog"], found["links"][0]["state"]) == (
        True,
        True,
        1,
        "blocked",
    )
    assert found["oldest_s"] > 0
