"""What real clients leave in the audit log of a running cluster."""

from __future__ import annotations

import boto3
import httpx
import pytest
from botocore.exceptions import ClientError

from proxy.audit.log import AuditEntry, AuditLog
from ringstead.commands.access import with_store
from tests.support.waiting import until


def entries(cluster, words: str) -> list[AuditEntry]:
    """Oldest first."""
    until(lambda: not list(cluster.data.glob("run/*.audit")), "the spool is empty")
    return with_store(cluster.data, None, lambda store: AuditLog(store).search(words, "", 100))[0][::-1]


def client(cluster, service: str, key=None):
    own = cluster.credentials
    return boto3.client(
        service,
        endpoint_url=cluster.endpoint,
        region_name="us-east-1",
        aws_access_key_id=key["AccessKeyId"] if key else own["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=key["SecretAccessKey"] if key else own["AWS_SECRET_ACCESS_KEY"],
    )


def test_s3_records_changes_of_buckets(cluster):
    """Not objects, reads, refused anonymous requests, or the creation of a bucket that exists."""
    s3, bucket = client(cluster, "s3"), "audited-bucket"
    s3.create_bucket(Bucket=bucket)
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "a", "Value": "b"}]})
    s3.get_bucket_tagging(Bucket=bucket)
    s3.put_object(Bucket=bucket, Key="a")
    with pytest.raises(ClientError):
        s3.delete_bucket(Bucket=bucket)
    for query in ("", "?policy", "?acl&cors", "?%ff=%ff"):
        assert httpx.delete(f"{cluster.endpoint}/{bucket}{query}").status_code in (400, 403, 405, 501)
    s3.delete_objects(Bucket=bucket, Delete={"Objects": [{"Key": "a"}]})
    s3.delete_bucket(Bucket=bucket)
    found = entries(cluster, bucket)
    assert [(one.action, one.status) for one in found] == [
        ("S3 CreateBucket", 200),
        ("S3 PutBucketTagging", 204),
        ("S3 DeleteBucket", 409),
        ("S3 DeleteBucket", 204),
    ]
    assert {(one.user, one.project, one.client) for one in found} == {("admin:admin", "admin", "127.0.0.1")}


def test_swift_records_changes_of_containers(cluster):
    """Also within a bulk delete, and without the values of headers."""
    url, token = cluster.log_in()
    name = "audited-container"
    with httpx.Client(base_url=url, headers={"X-Auth-Token": token}) as swift:
        for path in (name, name, f"{name}/a"):
            swift.put(path)
        swift.post(name, headers={"X-Container-Meta-Temp-URL-Key": "hush"})
        swift.delete(name)
        httpx.delete(f"{url}/{name}")
        swift.post(f"{url}?bulk-delete", content=f"{name}/a\n{name}", headers={"Content-Type": "text/plain"})
    assert [(one.action, one.target, one.status) for one in entries(cluster, name)] == [
        ("Swift PUT container", name, 201),
        ("Swift POST container", f"{name} x-container-meta-temp-url-key", 204),
        ("Swift DELETE container", name, 409),
        ("Swift DELETE container", name, 204),
    ]


def test_iam_records_changes_and_denials(cluster):
    """An IAM user appears by its ARN. Passwords and secret keys appear nowhere."""
    iam, name = client(cluster, "iam"), "audited-iam"
    arn = iam.create_user(UserName=name)["User"]["Arn"]
    iam.get_user(UserName=name)
    key = iam.create_access_key(UserName=name)["AccessKey"]
    with pytest.raises(ClientError):
        client(cluster, "iam", key).create_login_profile(UserName=name, Password="hush-hush-hush")
    with pytest.raises(ClientError):
        client(cluster, "s3", key).create_bucket(Bucket="denied")
    iam.delete_access_key(UserName=name, AccessKeyId=key["AccessKeyId"])
    iam.delete_user(UserName=name)
    assert [(one.user, one.action, one.target, one.outcome) for one in entries(cluster, name)] == [
        ("admin:admin", "IAM CreateUser", f"UserName={name}", "done"),
        ("admin:admin", "IAM CreateAccessKey", f"UserName={name}", "done"),
        (arn, "IAM CreateLoginProfile", f"UserName={name}", "denied"),
        (arn, "S3 CreateBucket", "denied", "denied"),
        ("admin:admin", "IAM DeleteAccessKey", f"UserName={name} AccessKeyId={key['AccessKeyId']}", "done"),
        ("admin:admin", "IAM DeleteUser", f"UserName={name}", "done"),
    ]


def test_a_command_wakes_the_collectors(cluster):
    """Its entry is stored once, although several services collect."""
    cluster.ringstead("user", "remove", "audited-nobody", check=False)
    [entry] = entries(cluster, "audited-nobody")
    assert (entry.action, entry.outcome) == ("ringstead user remove", "failed")


def test_growing_to_the_present_size_leaves_no_entry(cluster):
    """Otherwise each `up --zones 3` would leave a failure in the log."""
    before = entries(cluster, "rebalance grow")
    assert cluster.ringstead("rebalance", "grow", "--zones", "3", check=False).returncode == 3
    assert entries(cluster, "rebalance grow") == before
