"""Tests generated from the table of operations: for each action and key, a Deny holds on every route and an Allow grants.

A new row needs nothing here. A new key needs an entry in `samples`, a new side permission one in `TRIGGERS`.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from pathlib import Path

import pytest

from proxy.access.actions import OF_ACCOUNTS, POLICY_UPKEEP, Action
from proxy.access.operations import ACTIONS_WITH, NEEDS, OWNERS_ONLY
from proxy.s3.request.routing import OPERATIONS
from tests.proxy.access import routes
from tests.proxy.access.routes import ETAG, LOCK, Route, Site, Wish, in_days, is_denied, md5
from tests.proxy.iam.client import allow, deny
from tests.support.sizes import FULL_SIZE

SSE = "x-amz-server-side-encryption"
RETAINED = {LOCK + "mode": "GOVERNANCE", LOCK + "retain-until-date": in_days(9.9)}
TAGS = {"x-amz-tagging": "team=blue"}
TRIGGERS = {
    Action.GET_OBJECT: {"if-match": ETAG},
    Action.PUT_BUCKET_ACL: {"x-amz-acl": "public-read"},
    Action.PUT_BUCKET_OBJECT_LOCK_CONFIGURATION: {"x-amz-bucket-object-lock-enabled": "true"},
    Action.PUT_BUCKET_OWNERSHIP_CONTROLS: {"x-amz-object-ownership": "ObjectWriter"},
    Action.PUT_BUCKET_VERSIONING: {"x-amz-bucket-object-lock-enabled": "true"},
    Action.PUT_OBJECT_ACL: {"x-amz-acl": "public-read"},
    Action.PUT_OBJECT_LEGAL_HOLD: {LOCK + "legal-hold": "ON"},
    Action.PUT_OBJECT_RETENTION: RETAINED,
    Action.PUT_OBJECT_TAGGING: TAGS,
    Action.TAG_RESOURCE: TAGS,
}
"""Headers that make a request need a side permission."""
NOTHING_THERE = ("GetObjectLegalHold", "GetObjectRetention", "GetObjectTorrent")
ROWS = [name for name, needs in NEEDS.items() if needs is not OWNERS_ONLY and name != "DeleteObjects"]
"""DeleteObjects is a route of DeleteObject."""


def samples(operation: str) -> dict[str, tuple[dict[str, str], dict]]:
    """For each key: headers that give it a value, and a condition that only this value meets."""
    plain = {
        "delimiter": "/", "if-match": ETAG, "if-none-match": "*", "locationconstraint": "north", "prefix": "a",
        "x-amz-acl": "public-read", "x-amz-metadata-directive": "REPLACE", "x-amz-object-ownership": "ObjectWriter",
        SSE: "AES256", "x-amz-storage-class": "STANDARD", "x-amz-website-redirect-location": "/there",
        **{f"x-amz-grant-{name}": 'id="other"' for name in ("full-control", "read", "read-acp", "write", "write-acp")},
    }  # fmt: skip
    secret = {"algorithm": "AES256", "key": base64.b64encode(bytes(32)).decode(), "key-md5": md5(bytes(32))}
    creates = operation in ("PutObject", "PostObject", "CopyObject", "CompleteMultipartUpload")
    rows = [
        *((name, {name: value}, "StringEquals", value) for name, value in plain.items()),
        ("ExistingObjectTag/old", {}, "StringEquals", "yes"),
        ("max-keys", {"max-keys": "7"}, "NumericEquals", 7),
        ("object-lock-legal-hold", {LOCK + "legal-hold": "ON"}, "StringEquals", "ON"),
        ("object-lock-mode", RETAINED, "StringEquals", "GOVERNANCE"),
        ("object-lock-remaining-retention-days", RETAINED, "NumericEquals", 10),
        ("object-lock-retain-until-date", RETAINED, "DateEquals", RETAINED[LOCK + "retain-until-date"]),
        ("ObjectCreationOperation", {}, "Bool", creates),
        ("RequestObjectTag/team", TAGS, "StringEquals", "blue"),
        ("RequestObjectTagKeys", TAGS, "ForAnyValue:StringEquals", "team"),
        ("x-amz-copy-source", {}, "StringEquals", "bucket/source"),
        (f"{SSE}-aws-kms-key-id", {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "one"}, "StringEquals", "one"),
        (
            f"{SSE}-customer-algorithm",
            {f"{SSE}-customer-{end}": secret[end] for end in secret},
            "StringEquals",
            "AES256",
        ),
    ]
    return {
        "s3:" + "".join(key.partition("/")[:2]): (headers, {operator: {f"s3:{key}": value}})
        for key, headers, operator, value in rows
    }


def of_all_requests(route: Route, wish: Wish) -> dict:
    """One condition on all the keys that don't depend on the operation, and on the version."""
    kinds = {"url": "REST-QUERY-STRING", "form": "POST", "website": None}
    kind = kinds.get(route.__name__.rpartition("_")[2], "REST-HEADER")
    texts = {"s3:ResourceAccount": "main", "s3:authType": kind}
    condition = {"NumericEquals": {"s3:TlsVersion": 1.3}}
    if route in routes.S3_ROUTES:
        texts["s3:signatureversion"] = "AWS4-HMAC-SHA256"
        texts["s3:x-amz-content-sha256"] = "?" * 64 if kind == "REST-HEADER" else "UNSIGNED-PAYLOAD"
    if kind in ("REST-QUERY-STRING", "POST"):
        condition["NumericLessThan" if route in routes.S3_ROUTES else "NumericGreaterThan"] = {
            "s3:signatureAge": 600_000
        }
    if NEEDS[wish.operation].of_version:
        texts["s3:versionid"] = wish.query.get("versionId")
    return condition | {"StringLike": {key: value for key, value in texts.items() if value}}


def pairs(operation: str) -> Iterator[tuple[Wish, Action, dict | None]]:
    """Requests, an action that each needs, and a condition that it meets. None stands for `of_all_requests`."""
    needs = NEEDS[operation]
    takes_version = needs.of_version or operation.endswith(("Retention", "LegalHold"))
    for version in (None, "id") if takes_version else (None,):
        yield Wish(operation, {}, bool(version)), needs.action_for(version), None
        for key in sorted(needs.all_keys):
            headers, condition = samples(operation)[key]
            yield Wish(operation, headers, bool(version)), needs.action_for(version), condition
        for side in needs.also:
            yield (
                Wish(operation, TRIGGERS[side.action] if side.headers else {}, bool(version)),
                side.action_for(version),
                {},
            )
        for name in needs.source:
            yield Wish(operation, TAGS if "Tagging" in name else {}), NEEDS[name].action, {}


async def check(site: Site, route: Route, wish: Wish, action: Action, condition: dict | None, *, by_iam: bool) -> None:
    """With everything else allowed: refused under a Deny, refused without an Allow, and carried out with one."""
    wish, name = await site.prepare(wish), f"s3:{action.value}"
    condition = of_all_requests(route, wish) if condition is None else condition
    set_policy = site.user_policy if by_iam else site.bucket_policy
    insider, outsider = (site.ann, site.ann) if by_iam else (site.owner, site.other)
    rest = {"Effect": "Allow", "NotAction": name, "Resource": "*"}
    case = (route.__name__, wish, name, condition, by_iam)

    await set_policy(allow("s3:*"), deny(name, Condition=condition))
    assert is_denied(await site.send(route(insider, wish))), case
    if action in POLICY_UPKEEP and not by_iam:
        return  # no bucket policy gives these to another project
    if route not in routes.WITH_THE_ACCOUNTS_KEY:
        await set_policy(rest)
        assert is_denied(await site.send(route(outsider, wish))), case
    await set_policy(rest, allow(name, Condition=condition))
    answer = await site.send(route(outsider, wish))
    assert not is_denied(answer), case
    # Other operations on buckets get no document here, or find no setting.
    is_complete = (
        routes.ADDRESSES[wish.operation][1] or NEEDS[wish.operation].keys
    ) and wish.operation not in NOTHING_THERE
    assert answer.status < 300 if is_complete else answer.status != 500, (answer, case)
    if wish.operation == "PutBucketAcl":
        assert await site.owner.can("PUT", "/bucket", headers={"x-amz-acl": "private"}, query="acl")


@pytest.mark.slow
@pytest.mark.parametrize("operation", ROWS)
async def test_a_deny_holds_and_an_allow_grants(site: Site, operation: str) -> None:
    """That is so for each action and key of an operation, on each route, in bucket policies and in IAM policies."""
    for number, (wish, action, condition) in enumerate(pairs(operation)):
        usable = [route for route in routes.ROUTES if route(site.owner, wish)]
        if NEEDS[operation].source and action is Action.GET_OBJECT_TAGGING:
            usable = [routes.by_copied_tags, routes.by_swift_copy]
        assert usable, wish
        for turn, route in enumerate(usable, number):
            kinds = [True] * (route not in routes.WITHOUT_CALLER) + [False] * (
                NEEDS[operation].action not in OF_ACCOUNTS
            )
            # At full size each case is tried with a bucket policy and with an IAM policy. Otherwise the two take turns.
            for by_iam in kinds if FULL_SIZE else [kinds[turn % len(kinds)]]:
                await check(site, route, wish, action, condition, by_iam=by_iam)


async def test_every_routed_operation_has_a_row(site: Site) -> None:
    """An operation may share the owners' row only while it is not implemented."""
    assert set(NEEDS) == OPERATIONS
    assert set(site.owner.proxy.s3._operations) <= set(NEEDS)
    for operation in (name for name, needs in NEEDS.items() if needs is OWNERS_ONLY):
        answer = await site.send(routes.by_headers(site.owner, Wish(operation, key="source")))
        assert answer.code == "NotImplemented", operation


def test_the_table_has_the_pairs_of_the_service_authorization_reference() -> None:
    """Each action that a row needs exists at AWS and has AWS's keys, except for those of features that we lack."""
    lines = Path(__file__).with_name("service_authorization.txt").read_text().splitlines()
    reference = {line.split()[0]: line.split()[1:] for line in lines if not line.startswith("#")}
    needed = {
        one.action_for(version) for name in ROWS for one in (NEEDS[name], *NEEDS[name].also) for version in (None, "id")
    }
    needed.add(Action.REPLICATE_OBJECT)
    missing = {
        (action.value, key)
        for action in needed
        for key in reference[action.value]
        if action not in ACTIONS_WITH.get(key, ())
    }
    assert {pair for pair in missing if "-event-hold" not in pair[1]} == {
        ("CreateBucket", "s3:x-amz-bucket-namespace"),
        ("PutInventoryConfiguration", "s3:InventoryAccessibleOptionalFields"),
        ("PutObject", "s3:x-amz-object-annotation-directive"),
        ("PutObjectVersionAcl", "s3:x-amz-storage-class"),  # no such request sets a class
        ("PutReplicationConfiguration", "s3:isReplicationPauseRequest"),
    }
