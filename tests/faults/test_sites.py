"""Two real clusters that replicate, set up by the command line and killed in turn."""

import json

from ringstead.cli import cli
from tests.support.command_line import call
from tests.support.minio import s3_client
from tests.support.waiting import until


def test_nothing_is_missed_when_both_sites_are_killed(make_cluster, monkeypatch):
    """What was written while the target was down arrives after the source was killed too; a lost copy is repaired."""
    sites = source, target = [make_cluster("--devices-per-zone", "1", "--workers", "1") for _ in range(2)]
    keys = [(site.credentials["AWS_ACCESS_KEY_ID"], site.credentials["AWS_SECRET_ACCESS_KEY"]) for site in sites]
    here, there = (s3_client(site.endpoint, *pair) for site, pair in zip(sites, keys, strict=True))

    def run(words, code=0):
        answer = call(cli, [*words.split(), "--data", str(source.data)])
        assert answer.code == code, answer
        return answer.out or answer.error

    def status():
        return json.loads(run("bucket replicate photos --json"))[0]

    monkeypatch.setenv("RINGSTEAD_REMOTE_ACCESS_KEY", keys[1][0])
    monkeypatch.setenv("RINGSTEAD_REMOTE_SECRET_KEY", "wrong")
    assert "SignatureDoesNotMatch" in run(f"remote add b {target.endpoint}", 1)
    monkeypatch.setenv("RINGSTEAD_REMOTE_SECRET_KEY", f"{keys[1][1]}\r\n")
    run(f"remote add b {target.endpoint}/")
    here.create_bucket(Bucket="photos", ObjectLockEnabledForBucket=True)
    first = here.put_object(Bucket="photos", Key="0", Body=b"first")["VersionId"]
    assert "--create" in run("bucket replicate photos --to b/copy", 2)
    assert "in sync" in run("bucket replicate photos --to b/copy --create --deletions markers --wait")
    assert "delete markers, 50" in run("bucket replicate photos --limit 50MB/s")

    target.kill_all()
    for number in range(20):
        here.put_object(Bucket="photos", Key=str(number % 7), Body=b"x" * 20_000 * number)
    here.delete_object(Bucket="photos", Key="3")
    source.kill_all()
    source.start()
    until(lambda: status()["state"] == "blocked", status)
    assert status()["backlog"] == 21
    target.start()
    run("bucket replicate photos --wait")
    assert run("bucket compare photos --deep") == "b/copy: 22 same\n"

    there.delete_object(Bucket="copy", Key="0", VersionId=first)
    assert "21 same, 1 missing" in run("bucket compare photos --repair", 1)
    run("bucket replicate photos --wait")
    assert there.get_object(Bucket="copy", Key="0", VersionId=first)["Body"].read() == b"first"
    run("bucket replicate photos --stop")
    run("remote remove b")
