"""Buckets, containers and keys of stacks, in a real store."""

from __future__ import annotations

import json
from contextlib import asynccontextmanager

import pytest

from proxy.access.authorization import Action, Refused, Who, authorize
from proxy.identity.identity import Identity
from proxy.identity.users import IdentityError
from proxy.s3.settings import S3Settings
from proxy.store.bucket_settings.settings import parse
from proxy.store.model import NoSuchContainer, PutObjectRequest
from proxy.store.streams import BytesBody
from ringstead.api.core.rights import Reader
from ringstead.services.controller.buckets.client import Apis
from ringstead.services.controller.buckets.service import StoreBuckets
from scheduler.errors import ErrorKind, ServiceError
from scheduler.requests.buckets import DeleteBucket, PutBucket, PutBucketKey, ShowBucket
from scheduler.requests.stack_plans import PlanStack, PlanStackDeletion
from scheduler.requests.stacks import SuspendStack
from scheduler.service.service import Caller
from tests.proxy.store.records.site import C, full, site_of
from tests.support.rotating_keys import RotatingKeys
from tests.support.stacks import source_of, stack_cloud

pytestmark = pytest.mark.slow
KEY, DATA = b"k" * 32, ("AUTH_demo", b"data")
EVERYTHING = {
    "versioning": True,
    "encryption": True,
    "lifecycle": [{"prefix": "a&b/", "expire_days": 3, "noncurrent_days": 1, "abort_upload_days": 1}],
    "cors": [{"origins": ["https://example.org"], "max_age": 5}],
    "website": {"error": "404.html"},
    "quota_gib": 0.5,
    "quota_objects": 9,
    "tags": {"cost": 7},
    "policy": {
        "Statement": {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:PutObject",
            "Resource": "arn:aws:s3:::%bucket%/x",
        }
    },
    "public_read": True,
}


def service_of(store, audit: list, keys=KEY) -> StoreBuckets:
    """It does not wait for the caches of proxies."""
    service = StoreBuckets(store, keys, pytest.fail, audit.append)
    service.apis = Apis(store, keys, S3Settings(settle_s=0), "https://{}:9000".format, audit.append)
    return service


@asynccontextmanager
async def cloud(folder, keys=KEY):
    """The stacks, the store and the audit log."""
    async with site_of() as site, stack_cloud(folder) as stacks:
        store, audit = await site.proxy(), []
        object.__setattr__(stacks.service.tools, "buckets", service_of(store, audit, keys))
        yield stacks, store, audit


def bucket(kind: str = "Ringstead::Bucket", **properties) -> dict:
    """A template."""
    return {"resources": {"b": {"type": kind, "properties": {"name": "data", **properties}}}}


async def write(store, name: bytes = b"a") -> None:
    """One object."""
    await store.put_object(*DATA, name, BytesBody(b"x"), PutObjectRequest())


async def settings_of(store):
    """Read afresh."""
    return parse(*DATA, await store.head_container(*DATA))


async def test_settings_are_set_repaired_and_removed(tmp_path):
    """Each change is in the audit log."""
    async with cloud(tmp_path) as (stacks, store, audit):
        await stacks.create("s", bucket(**EVERYTHING))
        found = await settings_of(store)
        assert all((found.encryption, found.lifecycle, found.cors, found.website))
        assert (found.versioning, found.quota) == ("Enabled", (1 << 29, 9))
        await authorize(store, Who(None), Action.GET_OBJECT, *DATA, b"a")
        assert (await stacks.attributes("s", "b"))["url"] == "https://api.test:9000/data"
        await stacks.check("s")
        await store.update_container(*DATA, {"sys:cors": ""})
        assert "cors" in (await stacks.check("s", "CHECK_FAILED")).reason
        await stacks.update("s", bucket(**EVERYTHING))
        assert (await settings_of(store)).cors
        await stacks.update("s", bucket())
        found = await settings_of(store)
        assert not any((found.encryption, found.lifecycle, found.cors, found.website, found.quota, found.policy))
        assert found.versioning == "Suspended"
        await stacks.check("s")
        await stacks.delete("s")
        assert {(each.user, each.status) for each in audit} == {("demo:alice", 200)}
        assert (audit[0].action, audit[-1].action) == ("S3 CreateBucket", "S3 DeleteBucket")


async def test_a_rotation_shows_no_drift_and_hides_none(tmp_path):
    """The saved digests are of two generations after the update."""
    async with cloud(tmp_path, keys := RotatingKeys(KEY)) as (stacks, store, _):
        await stacks.create("s", bucket(**EVERYTHING))
        keys.rotate(now=True)
        await stacks.check("s")
        await stacks.update("s", bucket(**EVERYTHING | {"tags": {"cost": 8}}))
        keys.rotate(now=True)
        await stacks.check("s")
        await store.update_container(*DATA, {"sys:cors": ""})
        assert "cors" in (await stacks.check("s", "CHECK_FAILED")).reason


async def test_a_bucket_of_the_same_name_is_left_alone(tmp_path):
    """Whether it was there first, or was created again."""
    async with cloud(tmp_path) as (stacks, store, _):
        await stacks.create("first", bucket(purge_on_delete=True))
        await store.delete_container(*DATA)
        await store.create_container(*DATA, {})
        await write(store)
        assert "exists already" in (await stacks.do(PlanStack, "second", source_of(bucket()))).problems[0]
        await stacks.create("second", bucket(purge_on_delete=True), expect="CREATE_FAILED")
        await stacks.create("third", {"resources": {"b": {"type": "Ringstead::Bucket", "external_id": "data"}}})
        assert (await stacks.attributes("third", "b"))["object_count"] == 1
        for name in ("first", "second", "third"):
            await stacks.delete(name)
        await store.head_object(*DATA, b"a")


async def test_a_failed_bucket_is_replaced_under_its_name(tmp_path):
    """The plan agrees, and finds what S3's parsers refuse."""
    async with cloud(tmp_path) as (stacks, _, _):
        statement = EVERYTHING["policy"]["Statement"] | {"Principal": {"AWS": "arn:aws:iam::demo:user/nobody"}}
        failed = await stacks.create("s", bucket(policy={"Statement": statement}), expect="CREATE_FAILED")
        assert "Invalid principal" in failed.reason
        (problem,) = (await stacks.do(PlanStack, "s", source_of(bucket(policy={"Statement": 1})))).problems
        assert "resources.b.properties.policy" in problem
        await stacks.update("s", bucket())
        await stacks.check("s")


async def test_data_needs_consent_and_a_purge(tmp_path):
    """Older versions count as data."""
    async with cloud(tmp_path) as (stacks, store, _):
        await stacks.create("s", bucket(versioning=True, purge_on_delete=True))
        await write(store)
        await store.delete_object(*DATA, b"a")
        with pytest.raises(ServiceError, match="would destroy bucket data"):
            await stacks.update("s", bucket(name="other"))
        await stacks.update("s", bucket(name="other"), destroy_data=("b",))
        with pytest.raises(NoSuchContainer):
            await settings_of(store)


async def test_a_plan_names_what_would_be_refused(tmp_path):
    """A bucket with objects needs a purge, and a suspended stack takes no update."""
    async with cloud(tmp_path) as (stacks, store, _):
        await stacks.create("s", bucket())
        await write(store)
        (problem,) = (await stacks.do(PlanStack, "s", source_of(bucket(name="other")))).problems
        assert "purge_on_delete" in problem
        assert (await stacks.do(PlanStackDeletion, "s")).problems == (problem,)
        await stacks.do(SuspendStack, "s")
        (problem,) = (await stacks.do(PlanStack, "s", source_of(bucket()))).problems
        assert "resume it first" in problem


async def test_a_purge_stops_at_a_lock(tmp_path):
    """Also in the mode that the user could bypass."""
    async with cloud(tmp_path) as (stacks, store, _):
        await stacks.create("s", bucket(object_lock={"days": 1}, purge_on_delete=True))
        await write(store)
        assert "can't be emptied" in (await stacks.delete("s", "DELETE_FAILED")).reason
        await store.head_object(*DATA, b"a")


async def test_a_container(tmp_path):
    """Its metadata changes in place, its secrets stay out of the attributes, and its objects keep it."""
    async with cloud(tmp_path) as (stacks, store, _):
        first = {"X-Container-Read": ".r:*", "X-Container-Meta": {"Old": 1}, "X-Account-Meta": {"Team": "a"}}
        await stacks.create("s", bucket("OS::Swift::Container", **first))
        assert (await settings_of(store)).read_acl == ".r:*"
        await stacks.update(
            "s", bucket("OS::Swift::Container", **{"X-Container-Meta": {"New": "é", "Temp-URL-Key": "k"}})
        )
        headers = (await stacks.attributes("s", "b"))["HeadContainer"]
        assert {name: each for name, each in headers.items() if "meta" in name} == {"x-container-meta-new": "é"}
        assert not (await settings_of(store)).read_acl
        assert (await store.head_account(DATA[0])).metadata["meta:team"] == "a"
        await write(store)
        assert "empty it" in (await stacks.delete("s", "DELETE_FAILED")).reason
        await store.delete_object(*DATA, b"a")
        await stacks.delete("s")


async def test_a_key_opens_only_its_buckets(tmp_path):
    """It survives a change of its rights, and ends with the stack."""
    async with cloud(tmp_path) as (stacks, store, _):
        template, properties = bucket(), {"buckets": [{"get_resource": "b"}]}
        template["resources"]["key"] = {"type": "Ringstead::BucketKey", "properties": properties}
        template["outputs"] = {"key": {"value": {"get_attr": ["key"]}}}
        await stacks.create("s", template)
        await store.create_container(DATA[0], b"other", {})
        key = (await stacks.outputs("s"))["key"]

        async def attempt(action: Action, name: bytes) -> None:
            user, secret = await Identity(store, KEY).by_access_key(key["access_key"])
            assert secret == key["secret_key"]
            await authorize(store, Who(user), action, DATA[0], name, b"a")

        await attempt(Action.PUT_OBJECT, b"data")
        properties["access"] = "read"
        await stacks.update("s", template)
        await stacks.check("s")
        await attempt(Action.GET_OBJECT, b"data")
        for refused in ((Action.PUT_OBJECT, b"data"), (Action.GET_OBJECT, b"other")):
            with pytest.raises(Refused):
                await attempt(*refused)
        await stacks.delete("s")
        with pytest.raises(IdentityError):
            await attempt(Action.GET_OBJECT, b"data")


async def test_others_have_no_way_in(tmp_path):
    """Not even with the mark."""
    async with cloud(tmp_path) as (stacks, store, _):
        for _ in range(2):
            await stacks.ask(PutBucket("data", "demo", "mark"))
        other = Caller("else:bob", "else")
        for caller, request, kind in (
            (Reader("demo:eve", "demo"), DeleteBucket("data", "demo", "mark"), ErrorKind.FORBIDDEN),
            (other, ShowBucket("data", "demo"), ErrorKind.FORBIDDEN),
            (other, PutBucket("data", "else", "mark"), ErrorKind.CONFLICT),
            (other, PutBucketKey("key", "else", ("data",)), ErrorKind.NOT_FOUND),
        ):
            with pytest.raises(ServiceError) as caught:
                await stacks.service.ask(caller, request)
            assert caught.value.kind is kind
        await stacks.service.ask(other, DeleteBucket("data", "else", "mark"))
        await settings_of(store)


async def test_a_minority_justifies_nothing():
    """It can't say that a bucket is missing or empty."""
    async with site_of() as site:
        await service_of(await site.proxy(), [])(PutBucket("data", "demo", "mark"), "operator", True)
        alone = service_of(await site.proxy(C), [])
        for request in (
            ShowBucket("data", "demo"),
            DeleteBucket("data", "demo", "mark"),
            PutBucket("new", "demo", "m"),
        ):
            with pytest.raises(ServiceError) as caught:
                await alone(request, "operator", True)
            assert caught.value.kind is ErrorKind.UNAVAILABLE


def stall(owner, name: str, meanwhile) -> None:
    """`meanwhile` runs before the next call of that method."""
    method = getattr(owner, name)

    async def late(*arguments, **options):
        setattr(owner, name, method)
        await meanwhile()
        return await method(*arguments, **options)

    setattr(owner, name, late)


async def test_a_late_creation_does_not_mark_the_projects_data():
    """The store merges both creations."""
    async with site_of() as site:
        store, other = await site.proxy(), await site.proxy()
        service = service_of(store, [])

        async def create() -> None:
            await other.create_container(*DATA, {})
            await write(other)

        stall(store.containers.catalogs, "put_settings", create)
        with pytest.raises(ServiceError, match="exists already"):
            await service(PutBucket("data", "demo", "mark"), "operator", True)
        assert await service(DeleteBucket("data", "demo", "mark", purge=True), "operator", True)
        await other.head_object(*DATA, b"a")


async def test_a_stalled_purge_spares_a_later_bucket():
    """Its object has the same name and bytes."""
    async with site_of() as site:
        store, other = await site.proxy(), await site.proxy()
        service = service_of(store, [])
        await service(PutBucket("data", "demo", "mark"), "operator", True)
        await write(other)

        async def replace() -> None:
            await other.delete_object(*DATA, b"a")
            await other.delete_container(*DATA)
            await other.create_container(*DATA, {})
            await write(other)

        stall(store, "delete_object", replace)
        await service(DeleteBucket("data", "demo", "mark", purge=True), "operator", True)
        await other.head_object(*DATA, b"a")


async def test_a_lost_lease_or_a_policy_stops_a_purge():
    """Without the lease, no bucket is created either."""

    async def lost() -> None:
        raise ServiceError(ErrorKind.UNAVAILABLE, "taken over")

    async with site_of() as site:
        service = service_of(store := await site.proxy(), [])
        denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:DeleteObject", "Resource": "arn:aws:s3:::data/*"}
        put = PutBucket("data", "demo", "mark", json.dumps({"policy": {"Version": "2012-10-17", "Statement": denial}}))
        with pytest.raises(ServiceError, match="taken over"):
            await service(put, "demo:alice", False, lost)
        with pytest.raises(NoSuchContainer):
            await settings_of(store)
        await service(put, "demo:alice", False)
        await write(store)
        for lease, reason in (((lost,), "taken over"), ((), "can't be emptied")):
            with pytest.raises(ServiceError, match=reason):
                await service(DeleteBucket("data", "demo", "mark", purge=True), "demo:alice", False, *lease)
        await store.head_object(*DATA, b"a")


async def test_full_devices_allow_a_purge():
    """Its conditions need no room."""
    async with site_of() as site:
        service = service_of(store := await site.proxy(), [])
        await service(PutBucket("data", "demo", "mark"), "operator", True)
        await write(store)
        with full(*site.small.nodes.values()):
            request = DeleteBucket("data", "demo", "mark", purge=True)
            assert [await service(request, "operator", True) for _ in range(2)] == [False, True]
