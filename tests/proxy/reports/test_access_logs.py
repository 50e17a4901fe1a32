"""Access logs, from the request to the stored object."""

import json
import re
import shlex

from urllib3 import encode_multipart_formdata

from proxy.s3.app import S3App
from proxy.s3.request.replica_batches import pack
from proxy.s3.request.replicas import Verb
from tests.proxy.s3.steps import contents
from tests.proxy.sites.test_batches import AS_BATCH, entry


def enable(client, target="reports", more=""):
    enabled = f"<TargetBucket>{target}</TargetBucket><TargetPrefix>log/</TargetPrefix>{more}"
    document = f"<BucketLoggingStatus><LoggingEnabled>{enabled}</LoggingEnabled></BucketLoggingStatus>"
    return client("PUT", "/bucket", document.encode(), query="logging")


async def stored(world):
    await world.activity.logs.flush()
    ((key, text),) = (await contents(world.main, "reports")).items()
    return key, [shlex.split(re.sub(r"[][]", '"', line)) for line in text.decode().splitlines()]


async def test_requests_are_logged_with_caller_and_outcome(world):
    """Writes, streamed reads and refusals each have a line; other buckets have none."""
    await enable(world.main)
    await world.main("PUT", "/bucket/a b", bytes(900_000))
    await world.main("GET", "/bucket/a b", headers={"range": "bytes=1-"})
    await world.other("GET", "/bucket")
    await world.main("GET", "/reports")
    key, lines = await stored(world)
    assert re.fullmatch(r"log/\d{4}(-\d\d){5}-[0-9A-F]{16}", key)
    assert [[line[4], *line[6:8], *line[9:11], line[12]] for line in lines] == [
        ["main:tester", "REST.PUT.LOGGING_STATUS", "-", "200", "-", "-"],
        ["main:tester", "REST.PUT.OBJECT", "a%20b", "200", "-", "900000"],
        ["main:tester", "REST.GET.OBJECT", "a%20b", "206", "-", "900000"],
        ["other:tester", "REST.GET.BUCKET", "-", "403", "AccessDenied", "-"],
    ]
    assert lines[2][11] == "899999"


async def test_each_replica_of_a_batch_has_its_line(world):
    """It is logged as the PUT that it stands for."""
    await enable(world.main)
    world.main.app = S3App(world.store, world.identity, watch=world.activity.of_s3)
    entries = [entry(world, key, verb=Verb.OBJECT) for key in (b"a", b"b")]
    await world.main("POST", "/bucket", pack(entries), AS_BATCH)
    _, lines = await stored(world)
    assert sorted([line[4], *line[6:8], line[9]] for line in lines[1:]) == [
        ["main:tester", "REST.PUT.OBJECT", key, "200"] for key in "ab"
    ]


async def test_text_stays_in_its_field(world):
    """Quotes and line feeds don't break a line, and signatures are left out."""
    await enable(world.main, more="<TargetObjectKeyFormat><PartitionedPrefix/></TargetObjectKeyFormat>")
    await world.main("GET", "/bucket/a\n'", b"", {"user-agent": 'x" [y\\'}, "X-Amz-%53ignature=secret", sign=False)
    key, lines = await stored(world)
    assert key.startswith("log/main/us-east-1/bucket/2")
    assert [len(line) for line in lines] == [26, 26]
    assert "secret" not in str(lines)


async def test_the_target_must_be_a_bucket_of_the_project(world):
    """Another project's bucket is refused, and lines for a deleted target are counted as dropped."""
    await world.other("PUT", "/theirs")
    assert (await enable(world.main, "theirs")).code == "InvalidTargetBucketForLogging"
    await enable(world.main)
    await world.main("DELETE", "/reports")
    await world.activity.logs.flush()
    assert world.activity.logs.dropped == 1


async def test_the_policy_that_aws_needs_is_accepted_and_opens_nothing(world):
    """Setups written for AWS allow its logging service; a denial, which would have no effect, is refused."""
    statement = {
        "Principal": {"Service": "logging.s3.amazonaws.com"},
        "Action": "s3:PutObject",
        "Resource": "arn:aws:s3:::reports/*",
        "Condition": {"ArnLikeIfExists": {"aws:SourceArn": "arn:aws:s3:::bucket"}},
    }
    for effect, status in (("Deny", 400), ("Allow", 204)):
        policy = json.dumps({"Version": "2012-10-17", "Statement": statement | {"Effect": effect}})
        assert (await world.main("PUT", "/reports", policy.encode(), query="policy")).status == status
    assert [(await world.other("PUT", "/reports/a", sign=sign)).status for sign in (True, False)] == [403, 403]


async def test_lines_describe_the_object(world):
    """A form's line has its key, and the size of an ACL is not taken for the object's."""
    await world.main("PUT", "/bucket", headers={"x-amz-acl": "public-read-write"}, query="acl")
    await enable(world.main)
    form, content_type = encode_multipart_formdata({"key": "in/${filename}", "file": ("a.txt", b"x")})
    await world.main("POST", "/bucket", form, {"content-type": content_type}, sign=False)
    await world.main("GET", "/bucket/in/a.txt", query="acl")
    _, lines = await stored(world)
    assert [[*line[6:8], line[9], line[12]] for line in lines[1:]] == [
        ["REST.POST.OBJECT", "in/a.txt", "204", "-"],
        ["REST.GET.ACL", "in/a.txt", "200", "-"],
    ]
