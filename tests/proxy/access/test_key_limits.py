"""What an access key is restricted to, against a naive model: as a decision, and on a real store."""

from __future__ import annotations

import base64
import hashlib
from urllib.parse import quote

import pytest
import trio
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from proxy.access.authorization import Action, Resource, SignedUrl, Who, authorize, may, owned
from proxy.identity.access_keys import KeyLimits
from proxy.identity.users import User
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.store import ObjectStore
from tests.proxy.s3.client import S3Client, S3World, s3_world
from tests.support.small_cluster import small_cluster

BUCKETS = (b"bucket", b"second")
NAMES = ("a/1", "a/2", "b/1", "c")
LIMITS = st.builds(
    KeyLimits,
    st.booleans(),
    st.lists(st.sampled_from(BUCKETS), max_size=1).map(tuple),
    st.lists(st.sampled_from([b"a/", b"b", b"c"]), max_size=2, unique=True).map(tuple),
)
PROJECTS = st.sampled_from(["main", "other"])


@given(
    PROJECTS,
    st.booleans(),
    LIMITS,
    st.sampled_from(Action),
    st.sampled_from(BUCKETS),
    st.sampled_from([b"", b"a/1", b"c"]),
    st.sampled_from([b"", b"a/", b"a", None]),
    st.sampled_from(["", "main:tester", "*:*", ".r:*,.rlistings"]),
)
def test_restrictions_only_take_away(project, admin, limits, action, bucket, key, prefix, acl) -> None:
    """Whatever ACLs, ownership and signed URLs give, a restricted key allows no more than its user's other keys."""
    resource = Resource(ContainerSettings("AUTH_main", bucket, read_acl=acl, write_acl=acl), key, prefix)
    free, bound = (User(project, "tester", admin=admin, limits=given_limits) for given_limits in (None, limits))
    signed = SignedUrl("AUTH_main", bucket, key, container_only=False)
    for who in (Who(bound), Who(bound, signed=signed)):
        allowed = may(who, action, resource).allowed
        assert not allowed or may(who._replace(user=free), action, resource).allowed
        if limits == KeyLimits():
            assert allowed == may(who._replace(user=free), action, resource).allowed
        if allowed and limits.read_only:
            assert action.value.startswith(("Get", "List"))
        if allowed and limits.buckets and action is not Action.LIST_ALL_MY_BUCKETS:
            assert bucket in limits.buckets


async def test_the_short_way_is_for_keys_without_restrictions() -> None:
    """The owner's settings come out of the cache for a plain key; for a restricted one the decision is asked for."""
    async with small_cluster(devices=1) as small:
        store: ObjectStore = small.store
        await store.create_container("AUTH_main", b"bucket", {})
        await authorize(store, Who(User("main", "tester")), Action.GET_OBJECT, "AUTH_main", b"bucket")
        assert owned(store, User("main", "tester"), "AUTH_main", b"bucket") is not None
        assert owned(store, User("main", "tester", limits=KeyLimits()), "AUTH_main", b"bucket") is None


PLACES = st.tuples(st.sampled_from(BUCKETS).map(bytes.decode), st.sampled_from(NAMES))
STEPS = st.one_of(
    st.tuples(st.sampled_from(["get", "put", "delete"]), PLACES),
    st.tuples(st.just("copy"), PLACES, PLACES),
    st.tuples(
        st.just("delete many"),
        st.sampled_from(BUCKETS).map(bytes.decode),
        st.lists(st.sampled_from(NAMES), min_size=1, max_size=3, unique=True),
    ),
    st.tuples(st.just("list"), st.sampled_from(BUCKETS).map(bytes.decode), st.sampled_from(["", "a", "a/", "b/", "c"])),
)


class Model:
    """The objects of two buckets, and what a key may do there, in the plainest words."""

    def __init__(self) -> None:
        self.objects: dict[tuple[str, str], bytes] = {}

    def may(self, limits: KeyLimits, place: tuple[str, str], *, write: bool) -> bool:
        """Whether the key is good for these names, which begin with place[1]."""
        in_bucket = not limits.buckets or place[0].encode() in limits.buckets
        begins = [place[1].startswith(prefix.decode()) for prefix in limits.prefixes]
        return in_bucket and (not begins or any(begins)) and not (write and limits.read_only)

    def expect(self, limits: KeyLimits, step) -> int:
        """The status of the answer; what changes is changed."""
        match step:
            case ("get", place):
                if not self.may(limits, place, write=False):
                    return 403
                return 200 if place in self.objects else 404
            case ("put", place):
                if not self.may(limits, place, write=True):
                    return 403
                self.objects[place] = b"put"
            case ("delete", place):
                if not self.may(limits, place, write=True):
                    return 403
                self.objects.pop(place, None)
                return 204
            case ("copy", source, target):
                if not (self.may(limits, target, write=True) and self.may(limits, source, write=False)):
                    return 403
                if source not in self.objects:
                    return 404
                self.objects[target] = self.objects[source]
            case ("delete many", bucket, names):
                if limits.read_only or (limits.buckets and bucket.encode() not in limits.buckets):
                    return 403
                for name in names:
                    if self.may(limits, (bucket, name), write=True):
                        self.objects.pop((bucket, name), None)
            case ("list", bucket, prefix):
                return 200 if self.may(limits, (bucket, prefix), write=False) else 403
        return 200


async def do(client: S3Client, step) -> int:
    """The status of the same by S3."""
    match step:
        case ("get", (bucket, name)):
            answer = await client("GET", f"/{bucket}/{name}")
        case ("put", (bucket, name)):
            answer = await client("PUT", f"/{bucket}/{name}", b"put")
        case ("delete", (bucket, name)):
            answer = await client("DELETE", f"/{bucket}/{name}")
        case ("copy", source, (bucket, name)):
            headers = {"x-amz-copy-source": "/".join(source), "x-amz-metadata-directive": "REPLACE"}
            answer = await client("PUT", f"/{bucket}/{name}", headers=headers)
        case ("delete many", bucket, names):
            answer = await delete_many(client, bucket, names)
        case ("list", bucket, prefix):
            answer = await client("GET", f"/{bucket}", query=f"list-type=2&prefix={quote(prefix, safe='')}")
    return answer.status


async def delete_many(client: S3Client, bucket: str, names):
    """DeleteObjects."""
    body = f"<Delete>{''.join(f'<Object><Key>{name}</Key></Object>' for name in names)}</Delete>".encode()
    return await client("POST", f"/{bucket}", body, {"x-amz-checksum-algorithm": "SHA256", **sha256(body)}, "delete=")


def sha256(body: bytes) -> dict[str, str]:
    """The checksum that DeleteObjects wants."""
    return {"x-amz-checksum-sha256": base64.b64encode(hashlib.sha256(body).digest()).decode()}


@pytest.mark.medium
@settings(max_examples=12, suppress_health_check=list(HealthCheck))
@given(st.lists(LIMITS, min_size=1, max_size=4), st.data())
def test_a_key_does_what_its_restrictions_say(all_limits, data) -> None:
    """Any requests with several keys of one user: each is done or refused as the model says, and changes as much."""
    steps = data.draw(st.lists(st.tuples(st.integers(0, len(all_limits) - 1), STEPS), min_size=10, max_size=40))

    async def compare() -> None:
        async with s3_world() as world:
            assert (await world.main("PUT", "/second")).status == 200
            clients = [await client_with(world, limits) for limits in all_limits]
            model = Model()
            for place in (("bucket", "a/1"), ("bucket", "c"), ("second", "b/1")):
                await world.main("PUT", f"/{'/'.join(place)}", b"put")
                model.objects[place] = b"put"
            for index, step in steps:
                expected = model.expect(all_limits[index], step)
                assert await do(clients[index], step) == expected, (all_limits[index], step)
            for bucket in BUCKETS:
                listed = (await world.main("GET", f"/{bucket.decode()}")).texts("Contents/Key")
                assert listed == sorted(name for place, name in model.objects if place == bucket.decode())

    trio.run(compare)


async def client_with(world: S3World, limits: KeyLimits | None, **more) -> S3Client:
    """The first user with one more key."""
    key, secret = await world.identity.add_access_key(world.main.user.full_name, limits=limits, **more)
    user = User("main", "tester", access_keys=(key,))
    return S3Client(world.app, user, secret)
