"""Notifications, logs, websites and quotas in a cluster of real processes, with real clients."""

import json

import boto3
import pytest
import requests

from ringstead.cli import cli
from tests.support.command_line import call
from tests.support.webhook import webhook

pytestmark = pytest.mark.cluster


def client(cluster):
    keys = cluster.credentials
    session = boto3.Session(keys["AWS_ACCESS_KEY_ID"], keys["AWS_SECRET_ACCESS_KEY"], region_name="us-east-1")
    return session.client("s3", endpoint_url=cluster.endpoint)


def test_events_survive_a_kill_and_logs_a_stop(make_cluster, tmp_path):
    """Events of both dialects arrive after kill -9 of every process, and a stopping proxy stores its logs."""
    cluster = make_cluster("--devices-per-zone", "1", "--workers", "1")
    s3, (url, token) = client(cluster), cluster.log_in()
    s3.create_bucket(Bucket="site")
    (tmp_path / "token").write_text("s3cret\r\n", encoding="utf-16")
    with webhook() as hook:
        hook.status = 503
        cluster.ringstead("notify", "add", "hook", hook.url, "--secret-file", str(tmp_path / "token"))
        rules = [{"Id": "new", "QueueArn": "arn:aws:sqs:::hook", "Events": ["s3:ObjectCreated:*"]}]
        s3.put_bucket_notification_configuration(
            Bucket="site", NotificationConfiguration={"QueueConfigurations": rules}
        )
        assert s3.get_bucket_notification_configuration(Bucket="site")["QueueConfigurations"] == rules
        s3.put_object(Bucket="site", Key="skipped")
        s3.put_object(Bucket="site", Key="info", Body=b"hello", ACL="public-read")
        requests.put(f"{url}/site/swift", headers={"x-auth-token": token}).raise_for_status()
        assert '"key":"skipped"' in cluster.ringstead("notify", "skip", "hook").stdout
        assert "2 undelivered events" in cluster.ringstead("notify", "remove", "hook", check=False).stderr
        cluster.kill_all()
        hook.status = 200
        cluster.start()
        keys = [hook.messages.get(timeout=60)["Records"][0]["s3"]["object"]["key"] for _ in range(2)]
        assert (keys, hook.authorization) == (["info", "swift"], "Bearer s3cret")
    s3.put_bucket_website(Bucket="site", WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    logging = {"LoggingEnabled": {"TargetBucket": "site", "TargetPrefix": "log/"}}
    s3.put_bucket_logging(Bucket="site", BucketLoggingStatus=logging)
    assert requests.get(f"{cluster.endpoint}/info", headers={"host": "site.s3-website.localhost"}).text == "hello"
    requests.get(f"{url}/site/swift", headers={"x-auth-token": token})
    cluster.stop()
    cluster.start()
    logs = s3.list_objects_v2(Bucket="site", Prefix="log/")["Contents"]
    text = b"".join(s3.get_object(Bucket="site", Key=log["Key"])["Body"].read() for log in logs)
    assert b" WEBSITE.GET.OBJECT info " in text
    assert b" SWIFT.GET.OBJECT swift " in text


def test_a_project_cannot_lift_its_quota(cluster):
    """The operator's quota covers all containers, shows in Swift's headers, and only administrators change it."""
    password = json.loads(cluster.ringstead("user", "add", "limited:user", "--json").stdout)["password"]
    cluster.ringstead("bucket", "quota", "--project", "limited", "--size", "1K")
    with requests.Session() as swift:
        login = swift.get(
            f"{cluster.endpoint}/auth/v1.0", headers={"x-auth-user": "limited:user", "x-auth-key": password}
        )
        url, swift.headers["x-auth-token"] = login.headers["x-storage-url"], login.headers["x-auth-token"]
        assert swift.head(url).headers["x-account-quota-bytes"] == "1024"
        assert swift.post(url, headers={"x-remove-account-quota-bytes": "x"}).status_code == 403
        assert swift.put(f"{url}/a", headers={"x-container-meta-quota-count": "many"}).status_code == 400
        swift.put(f"{url}/a", headers={"x-container-meta-quota-count": "5"})
        swift.put(f"{url}/b")
        assert [swift.put(f"{url}/{name}/o", bytes(600)).status_code for name in "ab"] == [201, 413]
    lines = json.loads(cluster.ringstead("bucket", "quota", "--project", "limited", "--json").stdout)
    shown = [(line["bucket"], line["size_bytes"], line["size_bytes_max"], line["object_count_max"]) for line in lines]
    assert shown == [("a", 600, None, 5), ("b", 0, None, None), ("", 600, 1024, None)]


@pytest.mark.parametrize(
    "words",
    [
        ("bucket", "quota", "", "--project", "admin", "--size", "1K"),
        ("notify", "add", "hook", "http://127.0.0.1:1", "--project", ""),
        ("notify", "add", "hook", "http://127.0.0.1:1", "--project", "admin,other"),
    ],
)
def test_wrong_names_are_refused(cluster, words):
    """An empty bucket name does not mean the whole project, and a target's projects must exist."""
    answer = call(cli, (*words, "--data", str(cluster.data)))
    assert answer.code == 2
    assert answer.error.startswith(("the bucket's name is empty", "there is no project"))
