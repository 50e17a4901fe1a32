"""Bucket settings read back as they were written. botocore writes and reads the documents, and lists the valid values."""

import base64
import json
import zlib
from datetime import UTC, datetime
from functools import cache

import botocore.session
from botocore.parsers import create_parser
from botocore.serialize import create_serializer

from proxy.reports.notifier import Notifier
from proxy.reports.senders import Endpoint
from proxy.s3.buckets import lifecycle, stored_documents
from proxy.store.bucket_settings.lifecycle import LIFECYCLE
from tests.proxy.s3.steps import keep_versions

TAGS = [{"Key": "z", "Value": ""}, {"Key": "a", "Value": "1"}]
RULES = [
    {"ID": f" rule {number}", "Status": "Enabled", "Filter": scope, "Expiration": end}
    for number, (scope, end) in enumerate(
        (
            ({"And": {"Prefix": "", "Tags": TAGS, "ObjectSizeGreaterThan": 0}}, {"Days": 1}),
            ({"And": {"Tags": TAGS}}, {"Date": datetime(2099, 1, 1, tzinfo=UTC)}),
            ({"And": {"ObjectSizeGreaterThan": 1, "ObjectSizeLessThan": 2}}, {"Days": 1}),
            ({"Prefix": ""}, {"ExpiredObjectDeleteMarker": False}),
            ({}, {"ExpiredObjectDeleteMarker": True}),
            ({"Tag": TAGS[0]}, {"Days": 2, "ExpiredObjectDeleteMarker": False}),
        )
    )
]
VARIES = {"TransitionDefaultMinimumObjectSize": "varies_by_storage_class"}


@cache
def model():
    return botocore.session.get_session().get_service_model("s3")


async def ask(world, name, **parameters):
    """An operation's result, or the code of its error."""
    operation = model().operation_model(name)
    sent = create_serializer("rest-xml").serialize_to_request({"Bucket": "bucket", **parameters}, operation)
    target = sent["url_path"] + "".join(f"&{key}={value}" for key, value in sent["query_string"].items())
    answer = await world.main.raw(sent["method"], target, sent["body"], sent["headers"])
    if answer.status >= 300:
        return answer.code
    received = {"status_code": answer.status, "headers": answer.headers, "body": answer.body}
    result = create_parser("rest-xml").parse(received, operation.output_shape)
    del result["ResponseMetadata"]
    return result


async def read_back(world, setting, document, **both):
    """What GET shows after a PUT, or the code with which that was refused."""
    member = model().operation_model(f"Put{setting}").input_shape.serialization["payload"]
    put = await ask(world, f"Put{setting}", **{member: document}, **both)
    if isinstance(put, str):
        return put
    shown = await ask(world, f"Get{setting}", **both)
    return shown.get(member, shown)


def inventory(fields=("Size",), **more):
    destination = {"Bucket": "arn:aws:s3:::bucket", "Format": "CSV", "AccountId": "main", "Prefix": "", **more}
    return {
        "Id": "all",
        "IsEnabled": False,
        "Destination": {"S3BucketDestination": destination},
        "IncludedObjectVersions": "All",
        "OptionalFields": list(fields),
        "Schedule": {"Frequency": "Weekly"},
    }


async def test_lifecycle_rules_keep_what_has_no_effect(world):
    """An empty Prefix, the order of tags, a false flag and the minimum size are shown again."""
    await ask(world, "PutBucketLifecycleConfiguration", LifecycleConfiguration={"Rules": RULES}, **VARIES)
    assert await ask(world, "GetBucketLifecycleConfiguration") == {"Rules": RULES, **VARIES}


async def test_nothing_new_is_stored_before_the_upgrade_is_finished(world, monkeypatch):
    """Lifecycle rules then have only the fields of release 0.2 and can be sent back; new columns are refused."""
    for module in (lifecycle, stored_documents):
        monkeypatch.setattr(module, "has_format_3", lambda _: False)
    await ask(world, "PutBucketLifecycleConfiguration", LifecycleConfiguration={"Rules": RULES}, **VARIES)
    packed = (await world.store.head_container("AUTH_main", b"bucket")).metadata[LIFECYCLE]
    fields = {name for rule in json.loads(zlib.decompress(base64.b85decode(packed)))[1] for name in rule}
    assert fields == {"id", "scope", "tags", "above_bytes", "below_bytes", "days", "date_s", "expired_delete_marker"}
    shown = await ask(world, "GetBucketLifecycleConfiguration")
    assert await read_back(world, "BucketLifecycleConfiguration", {"Rules": shown["Rules"]}) == shown
    for new in (inventory(["ObjectOwner"]), inventory(Encryption={"SSES3": {}})):
        assert await read_back(world, "BucketInventoryConfiguration", new, Id="all") == "InvalidRequest"


async def test_settings_read_back(world):
    """Each kind of setting keeps its optional and empty elements."""
    cors = {"ID": "a", "AllowedMethods": ["PUT", "GET"], "AllowedOrigins": ["*"], "MaxAgeSeconds": 0}
    logging = {"TargetBucket": "bucket", "TargetPrefix": "", "TargetObjectKeyFormat": {"SimplePrefix": {}}}
    route = {"Condition": {"KeyPrefixEquals": "a"}, "Redirect": {"ReplaceKeyPrefixWith": "", "HttpRedirectCode": "307"}}
    lock = {"DefaultRetention": {"Mode": "COMPLIANCE", "Years": 100}}
    for setting, document in (
        ("BucketVersioning", {"Status": "Suspended", "MFADelete": "Disabled"}),
        ("BucketVersioning", {"Status": "Enabled"}),
        ("ObjectLockConfiguration", {"ObjectLockEnabled": "Enabled", "Rule": lock}),
        ("BucketCors", {"CORSRules": [cors]}),
        ("BucketLogging", {"LoggingEnabled": logging}),
        ("BucketWebsite", {"IndexDocument": {"Suffix": "i"}, "RoutingRules": [route]}),
        ("BucketWebsite", {"RedirectAllRequestsTo": {"HostName": "a.example", "Protocol": "https"}}),
        *(
            ("BucketOwnershipControls", {"Rules": [{"ObjectOwnership": one}]})
            for one in model().shape_for("ObjectOwnership").enum
        ),
    ):
        assert await read_back(world, setting, document) == document
    every_field = inventory(model().shape_for("InventoryOptionalField").enum)
    assert await read_back(world, "BucketInventoryConfiguration", every_field, Id="all") == every_field


async def test_events_of_the_model(world):
    """Each is accepted, unless it happens here and would not be sent."""
    await Notifier(world.store.events.targets, b"k" * 32).register("hook", Endpoint("http://hook.invalid", ""), [])
    refused = set()
    for event in model().shape_for("Event").enum:
        document = {"QueueConfigurations": [{"Id": "a", "QueueArn": "arn:aws:sqs:::hook", "Events": [event]}]}
        if await read_back(world, "BucketNotificationConfiguration", document) != document:
            refused.add(event.split(":")[1])
    assert refused <= {"MultipartUpload", "Replication"}


async def test_the_log_delivery_group_is_shown_and_has_no_members(world):
    """Its grants read back, can be sent again, and let no user write."""
    await ask(world, "PutBucketAcl", ACL="log-delivery-write")
    shown = await ask(world, "GetBucketAcl")
    group = {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/s3/LogDelivery"}
    assert [grant["Permission"] for grant in shown["Grants"] if grant["Grantee"] == group] == ["WRITE", "READ_ACP"]
    assert await read_back(world, "BucketAcl", shown) == shown
    assert (await world.other("PUT", "/bucket/key")).status == 403


async def test_an_event_hold_is_refused(world):
    """A protection that nothing gives is not accepted and dropped."""
    await keep_versions(world.main)
    rule = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1, "DefaultEventHold": {"Days": 1}}}
    assert (
        await read_back(world, "ObjectLockConfiguration", {"ObjectLockEnabled": "Enabled", "Rule": rule})
        == "NotImplemented"
    )
