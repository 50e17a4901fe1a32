"""Who may do what, whichever dialect they speak."""

from __future__ import annotations

import json

import pytest
import trio
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from proxy.access.authorization import (
    LISTS,
    READS,
    WRITES,
    Action,
    Refused,
    Resource,
    SignedUrl,
    Who,
    authorize,
    may,
    owned,
)
from proxy.http.message import Refusal, Request
from proxy.identity.users import User
from proxy.store.bucket_settings.settings import POLICY, READ_ACL, WRITE_ACL, ContainerSettings
from proxy.store.model import NoSuchContainer, Unavailable
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from tests.proxy.s3.client import S3Client, S3World, s3_world
from tests.support.small_cluster import small_cluster

ADA = User("science", "ada")
BOB = User("art", "bob")
ROOT = User("ops", "root", admin=True)
NOBODY = Who(None)
PLAIN = ContainerSettings("AUTH_science", b"c")
SHARED = ContainerSettings("AUTH_science", b"c", read_acl="art:bob,.r:.example.org", write_acl="art")
PUBLIC = ContainerSettings("AUTH_science", b"c", read_acl=".r:*,.rlistings")
ACCOUNT = ContainerSettings("AUTH_science")
BY_ACCOUNT = Who(None, signed=SignedUrl("AUTH_science", b"c", b"o", container_only=False))
BY_CONTAINER = Who(None, signed=SignedUrl("AUTH_science", b"c", b"o", container_only=True))
OTHER = ContainerSettings("AUTH_science", b"other")
ONES_OWN = frozenset(Action) - {Action.ADMINISTER_ACCOUNT}


@pytest.mark.parametrize(
    ("who", "of", "allowed"),
    [
        (Who(ADA), PLAIN, ONES_OWN),
        (Who(ADA), ACCOUNT, ONES_OWN),
        (Who(ROOT), ACCOUNT, frozenset(Action)),
        (Who(ROOT), PLAIN, frozenset(Action)),
        (Who(ROOT), ContainerSettings(".ringstead", b"c"), frozenset()),
        (Who(BOB), PLAIN, frozenset()),
        (Who(BOB), ACCOUNT, frozenset()),
        (Who(BOB), SHARED, READS | LISTS | WRITES),
        (Who(User("art", "eve")), SHARED, WRITES),
        (Who(BOB), PUBLIC, READS | LISTS),
        (NOBODY, SHARED, frozenset()),
        (Who(None, b"http://www.example.org/"), SHARED, READS),
        (NOBODY, PUBLIC, READS | LISTS),
        (BY_ACCOUNT, PLAIN, frozenset(Action)),
        (BY_ACCOUNT, OTHER, READS),
        (BY_CONTAINER, OTHER, frozenset()),
        (BY_CONTAINER, ContainerSettings("AUTH_art", b"c"), frozenset()),
    ],
)
def test_who_may_do_what(who, of, allowed) -> None:
    """Owners everything but what is for administrators, others what an ACL or a signed URL gives, and no more."""
    decisions = {action: may(who, action, Resource(of, b"o")) for action in Action}
    assert {action for action, decision in decisions.items() if decision.allowed} == allowed
    assert all(decision.reason for decision in decisions.values())


def test_a_refusal_says_who_what_and_why() -> None:
    """For the operator, who reads it in the log."""
    decision = may(Who(BOB), Action.PUT_OBJECT, Resource(PLAIN, b"o"))
    assert decision.reason == (
        "art:bob may not PutObject in AUTH_science/c: not its owner, and the write ACL does not name them"
    )


ELEMENTS = st.sampled_from(
    [
        "other:tester",
        "other",
        "*:tester",
        "*:*",
        "main:x",
        ".r:*",
        ".rlistings",
        ".r:-evil.org",
        ".r:.good.org",
        "ops:x",
    ]
)


def policy(effect: str, principal: object, action: str, **condition: object) -> str:
    """A policy of one statement for the bucket and all that is in it."""
    statement = {"Effect": effect, "Principal": principal, "Action": action, "Resource": "*", "Condition": condition}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


POLICIES = (
    "",
    policy("Allow", "*", "s3:*"),
    policy("Allow", {"AWS": "other"}, "s3:PutObject"),
    policy("Deny", "*", "s3:Get*"),
    policy("Deny", {"AWS": "main"}, "s3:DeleteObject", Null={"aws:Referer": "true"}),
    policy("Allow", "*", "s3:ListBucket", StringLike={"aws:Referer": "http://*.good.org/*"}),
)
CASES = st.lists(
    st.tuples(
        st.lists(ELEMENTS, max_size=3).map(",".join),
        st.lists(ELEMENTS.filter(lambda one: one[0] != "."), max_size=2).map(",".join),
        st.sampled_from(["main", "other", "root", ""]),
        st.sampled_from(["", "http://evil.org/x", "http://www.good.org/"]),
        st.sampled_from(POLICIES),
    ),
    min_size=10,
    max_size=20,
)
REQUESTS = (
    ("GET", "/o"),
    ("HEAD", "/o"),
    ("PUT", "/o"),
    ("DELETE", "/gone"),
    ("GET", ""),
    ("HEAD", ""),
    ("DELETE", ""),
)


@pytest.mark.slow
@settings(max_examples=4, deadline=None, suppress_health_check=list(HealthCheck))
@given(CASES)
@example([("other:tester", "other", by, "", rule) for by in ("main", "other", "root", "") for rule in POLICIES[:4]])
def test_both_dialects_give_the_same_answer(cases) -> None:
    """The same request, of the same user, by S3 and by Swift: both do it, or both refuse it."""

    async def compare() -> None:
        async with s3_world() as world:
            made = await world.identity.add_user("ops", "root", admin=True)
            clients = {"main": world.main, "other": world.other}
            clients["root"] = S3Client(world.app, made.user, made.secret_key)
            swift = SwiftApp(world.store, world.identity)
            assert (await world.main("PUT", "/bucket/o", b"data")).status == 200
            for read, write, by, referrer, rule in cases:
                changes = {READ_ACL: read, WRITE_ACL: write, POLICY: rule}
                await world.store.update_container("AUTH_main", b"bucket", changes)
                for method, path in REQUESTS:
                    headers = {"referer": referrer} if referrer else {}
                    client = clients.get(by, world.main)
                    by_s3 = (await client(method, f"/bucket{path}", headers=headers, sign=bool(by))).status
                    by_swift = await ask_swift(world, swift, clients.get(by), method, path, referrer)
                    assert (by_s3 == 403) == (by_swift in (401, 403)), (read, write, by, referrer, rule, method, path)

    trio.run(compare)


async def ask_swift(world: S3World, swift: SwiftApp, client, method: str, path: str, referrer: str) -> int:
    """The status that Swift's dialect gives."""
    headers = {b"host": b"h", b"content-length": b"0"}
    if referrer:
        headers[b"referer"] = referrer.encode()
    if client is not None:
        headers[b"x-auth-token"] = world.identity.issue_token(client.user)[0].encode()
    target = f"/v1/AUTH_main/bucket{path}".encode()
    response = await swift.handle(Request(method, target, headers, BytesBody(b""), "test", "tx"))
    if not isinstance(response.body, (bytes, memoryview)):
        await response.body.aclose()
    return response.status


class Time:
    """Seconds that the test moves."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


async def test_a_change_is_felt_everywhere_within_seconds() -> None:
    """Here at once; at another proxy a new right at once too, and one that was taken away after five seconds."""
    async with small_cluster(devices=1) as small:
        time = small.cluster.monotonic = Time()
        here, there = small.store, ObjectStore(small.cluster)
        asked = (Who(BOB), Action.GET_OBJECT, "AUTH_science", b"c", b"o")
        await here.create_container("AUTH_science", b"c", {})
        for store in (here, there):
            with pytest.raises(Refused):
                await authorize(store, *asked)
        await here.update_container("AUTH_science", b"c", {READ_ACL: "art:bob"})
        for store in (here, there):
            assert (await authorize(store, *asked)).read_acl == "art:bob"
        await here.update_container("AUTH_science", b"c", {READ_ACL: ""})
        with pytest.raises(Refused):
            await authorize(here, *asked)
        time.now_s += 5.1
        with pytest.raises(Refused):
            await authorize(there, *asked)
        await here.create_container("AUTH_science", b"c", {READ_ACL: "art"})
        assert (await authorize(here, *asked)).read_acl == "art"


async def test_the_short_way_for_owners_agrees() -> None:
    """It gives the settings that `authorize` gives, to owners, and while what is in the cache is fresh."""
    async with small_cluster(devices=1) as small:
        time = small.cluster.monotonic = Time()
        await small.store.create_container("AUTH_science", b"c", {READ_ACL: "art:bob"})
        read = await authorize(small.store, Who(ADA), Action.PUT_OBJECT, "AUTH_science", b"c")
        assert owned(small.store, ADA, "AUTH_science", b"c") == read
        assert owned(small.store, BOB, "AUTH_science", b"c") is None
        time.now_s += 5.1
        assert owned(small.store, ADA, "AUTH_science", b"c") is None


async def test_strangers_do_not_learn_which_containers_there_are() -> None:
    """They are refused alike; the owner is told."""
    async with small_cluster(devices=1) as small:
        await small.store.create_container("AUTH_science", b"c", {})
        for container in (b"c", b"gone"):
            with pytest.raises(Refused):
                await authorize(small.store, Who(BOB), Action.GET_OBJECT, "AUTH_science", container)
        with pytest.raises(NoSuchContainer):
            await authorize(small.store, Who(ADA), Action.GET_OBJECT, "AUTH_science", b"gone")


async def test_while_a_containers_devices_are_away_its_owner_reads_on() -> None:
    """By a proxy that never saw the container, too. Nobody else is let in, and nothing is written, by what was once so."""
    async with small_cluster(devices=6, local=False) as small:
        time = small.cluster.monotonic = Time()
        store = small.store
        await store.create_container("AUTH_science", b"c", {READ_ACL: "art:bob"})
        await authorize(store, Who(BOB), Action.GET_OBJECT, "AUTH_science", b"c")
        for node in small.nodes.values():
            await node.stop()
        await small.until_connected(connected=False, nodes=list(small.nodes.values()))
        time.now_s += 5.1
        assert (await authorize(store, Who(ADA), Action.GET_OBJECT, "AUTH_science", b"c")).read_acl == "art:bob"
        assert await authorize(ObjectStore(small.cluster), Who(ADA), Action.GET_OBJECT, "AUTH_science", b"c") == PLAIN
        for who, action in ((BOB, Action.GET_OBJECT), (ADA, Action.PUT_OBJECT)):
            with pytest.raises(Unavailable):
                await authorize(store, Who(who), action, "AUTH_science", b"c")


async def test_the_log_says_why_s3_refused() -> None:
    """The client reads no more than that access is denied."""
    async with s3_world() as world:
        request = world.other.request("GET", "/bucket/o", b"", {})
        answer = await world.app.handle(request)
        assert isinstance(answer, Refusal)
        assert "other:tester may not GetObject in AUTH_main/bucket" in answer.reason
        assert b"other:tester" not in bytes(answer.body)
