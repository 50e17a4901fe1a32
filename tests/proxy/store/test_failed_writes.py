"""Writes that fail after they have reached one replica, and what later requests and daemons make of them."""

from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import pytest
import trio

from proxy.removal.expiry import Expiry
from proxy.store.bucket_settings.object_lock import (
    COMPLIANCE,
    GOVERNANCE,
    LEGAL_HOLD,
    OBJECT_LOCK,
    ON,
    RETENTION,
    Retention,
    pack_retention,
    retention_of,
)
from proxy.store.bucket_settings.settings import ENABLED, VERSIONING
from proxy.store.listings.expiry_queue import DELETE_AT
from proxy.store.model import (
    Conditions,
    ListQuery,
    NoSuchObject,
    NoSuchVersion,
    ObjectLocked,
    PreconditionFailed,
    Unavailable,
)
from proxy.store.names import ObjectName
from proxy.store.replicas.newest import find_certainly
from proxy.store.version_names import NULL, stored_name
from replicator.daemons.replicator import Replicator, ReplicatorSettings
from storage_node.timestamp import Clock, wall_clock_us
from storage_node.wire.codec import SINCE
from storage_node.wire.operations import (
    DeleteByBallot,
    DeleteObject,
    DeleteReleased,
    ForgetObject,
    GetObject,
    LockObject,
    PutObject,
    Status,
    UpdateHeldObject,
    Written,
)
from tests.proxy.removal.test_expiry import queued, take
from tests.proxy.store.test_store import ACCOUNT
from tests.proxy.store.writes.test_versions import get, names, put, versions
from tests.support.peers import running_peers
from tests.support.small_cluster import small_cluster

X = ObjectName(ACCOUNT, b"c", b"x")
DELETIONS = (DeleteObject, DeleteReleased, DeleteByBallot)
LOCKABLE = {VERSIONING: ENABLED, OBJECT_LOCK: "Enabled"}
UNTIL_US = 4_000_000_000_000_000
ABSENT = Conditions(if_none_match=("*",))


@pytest.fixture
async def small():
    async with small_cluster(3, local=False) as running:
        yield running


@contextmanager
def only_first_takes(small, key, *kinds):
    """These operations on this key reach only its first primary."""

    def dropping(submit):
        def send(operation, on_answer, *more):
            if isinstance(operation, kinds) and operation.key == key:
                on_answer(Written(Status.UNREACHABLE))
            else:
                submit(operation, on_answer, *more)

        return send

    with ExitStack() as stack:
        for replica in small.cluster.place(key).primaries[1:]:
            stack.enter_context(patch.object(replica.client, "submit", dropping(replica.client.submit)))
        yield


def ahead(small):
    """Requests come from a proxy whose clock is a minute ahead."""
    return patch.object(small.cluster, "clock", Clock(2, lambda: wall_clock_us() + 60_000_000))


def format_3(*, active):
    return patch.dict(SINCE, {DeleteByBallot: 99} if active else {})


async def stored(small, settings, data=b"data", **request):
    """Write x to all devices; its version id and key."""
    await small.store.create_container(ACCOUNT, b"c", settings)
    version = await put(small.store, b"x", data, **request)
    key = stored_name(X, version or NULL).key
    await until_on_all_primaries(small, key)
    return version or None, key


async def until_on_all_primaries(small, key):
    """An upload returns once a quorum has it. Wait for the other primaries."""
    while None in await entries(small, key):
        pass


async def entries(small, key):
    placement = small.cluster.place(key)
    return [(await one.client.call(GetObject(placement.hash, key, False))).entry for one in placement.primaries]


async def lose(small, key, count):
    """So many primaries lose their copy."""
    placement = small.cluster.place(key)
    for replica, entry in zip(placement.primaries[:count], await entries(small, key), strict=False):
        assert (await replica.client.call(ForgetObject(placement.hash, key, *entry[:2]))).status == Status.APPLIED


async def replicate(small):
    """Until the replicas agree. A ballot may be in the future."""
    async with running_peers(small) as peers:
        later = lambda: wall_clock_us() + 3_600_000_000  # noqa: E731
        replicator = Replicator(peers, small.cluster.clock, ReplicatorSettings(settle_s=0), now_us=later)
        for _ in range(8):
            if not (await replicator.run_round()).results:
                return
    raise AssertionError("the replicas stay different")


def change(small, version, **items):
    named = {{"hold": LEGAL_HOLD, "retention": RETENTION}[name]: value for name, value in items.items()}
    return small.store.change_held(X, version, lambda info, _: {**info.metadata, **named})


async def fail_compliance(small):
    """A version whose first primary alone has COMPLIANCE, and is down."""
    version, key = await stored(small, LOCKABLE)
    with only_first_takes(small, key, UpdateHeldObject), ahead(small), pytest.raises(Unavailable):
        await change(small, version, retention=pack_retention(Retention(COMPLIANCE, UNTIL_US)))
    await small.stop(small.primaries(key)[0])
    return version, key


@pytest.mark.parametrize("size_bytes", [4, 300_000])
@pytest.mark.parametrize("settings", [{}, {VERSIONING: ENABLED}], ids=["plain", "versions"])
async def test_a_refusal_stays_true_when_the_only_copy_is_lost(small, settings, size_bytes):
    """If-None-Match fails only after the object that it has met is on a majority."""
    _, key = await stored(small, settings, bytes(size_bytes))
    placement = small.cluster.place(key)
    for replica, entry in zip(placement.primaries[1:], (await entries(small, key))[1:], strict=True):
        await replica.client.call(ForgetObject(placement.hash, key, *entry[:2]))
    await small.stop(small.primaries(key)[2])
    with pytest.raises(PreconditionFailed):
        await put(small.store, b"x", b"mine", conditions=ABSENT)
    await small.start(small.primaries(key)[2])
    await lose(small, key, 1)
    assert await get(small.store, b"x") == bytes(size_bytes)


@pytest.mark.parametrize("settings", [{}, LOCKABLE], ids=["plain", "versions"])
async def test_a_repeated_deletion_copies_a_lone_tombstone(small, settings):
    """The second primary has missed the object, and the third, which has it, is down."""
    version, key = await stored(small, settings)
    placement = small.cluster.place(key)
    entry, *_ = await entries(small, key)
    with only_first_takes(small, key, *DELETIONS), pytest.raises(Unavailable):
        await small.store.delete_object(*X, version=version)
    await placement.primaries[1].client.call(ForgetObject(placement.hash, key, *entry[:2]))
    await small.stop(small.primaries(key)[2])
    with only_first_takes(small, key, *DELETIONS), pytest.raises(Unavailable):
        await small.store.delete_object(*X, version=version)
    with pytest.raises(NoSuchObject):
        await small.store.delete_object(*X, version=version)
    await small.start(small.primaries(key)[2])
    await lose(small, key, 1)
    await replicate(small)
    with pytest.raises(NoSuchObject):
        await small.store.head_object(*X, version=version)


async def test_a_conditional_deletion_finishes_a_failed_one(small):
    """It says that the object is gone, and removes its row. Both stay true without the first device."""
    _, key = await stored(small, {})
    with only_first_takes(small, key, DeleteObject), pytest.raises(Unavailable):
        await small.store.delete_object(*X)
    await small.stop(small.primaries(key)[2])
    with pytest.raises(NoSuchObject):
        await small.store.delete_object(*X, Conditions(if_match=("*",)))
    await small.start(small.primaries(key)[2])
    await small.stop(small.primaries(key)[0])
    with pytest.raises(NoSuchObject):
        await small.store.head_object(*X)
    assert await names(small.store) == []


async def test_a_change_does_not_trust_a_tombstone_that_it_cannot_copy(small):
    """The answer is 503, not 404."""
    _, key = await stored(small, {})
    await small.stop(small.primaries(key)[2])
    with only_first_takes(small, key, DeleteObject):
        with pytest.raises(Unavailable):
            await small.store.delete_object(*X)
        with pytest.raises(Unavailable):
            await small.store.update_object(*X, {}, None)


async def test_the_expirer_does_not_forget_an_object_for_a_failed_overwrite(small):
    """It drops the queue's row only once the overwrite is on a majority."""
    _, key = await stored(small, {}, metadata={DELETE_AT: "4000000000"})
    with only_first_takes(small, key, PutObject), pytest.raises(Unavailable):
        await put(small.store, b"x", b"for ever")
    (row,) = await queued(small.store)
    assert await Expiry(small.store, lambda: UNTIL_US + 1).settle(row, take) == "dropped"
    await small.stop(small.primaries(key)[0])
    assert await get(small.store, b"x") == b"for ever"


async def test_a_filling_device_is_no_source(small):
    """It may be a restored copy, so the decision waits for the replicator."""
    _, key = await stored(small, {})
    with only_first_takes(small, key, DeleteObject), pytest.raises(Unavailable):
        await small.store.delete_object(*X)
    first = small.cluster.place(key).primaries[0]
    with patch.object(type(first), "filled", property(lambda one: one is not first)), pytest.raises(Unavailable):
        await find_certainly(small.cluster, key)
    assert [entry.deleted for entry in await entries(small, key)] == [True, False, False]


@pytest.mark.parametrize("old_format", [False, True])
async def test_no_lock_is_acknowledged_that_a_failed_deletion_would_beat(small, old_format):
    """While the device with the tombstone is down the lock is refused, and afterwards the version is gone."""
    version, key = await stored(small, LOCKABLE)
    with format_3(active=old_format):
        with only_first_takes(small, key, *DELETIONS), pytest.raises(Unavailable):
            await small.store.delete_object(*X, version=version)
        await small.stop(small.primaries(key)[0])
        with pytest.raises(Unavailable, match="a deletion of this object has failed"):
            await change(small, version, hold=ON)
        await small.start(small.primaries(key)[0])
        with pytest.raises(NoSuchVersion):
            await change(small, version, hold=ON)


async def test_a_device_that_has_not_answered_the_lock_gets_no_tombstone(small):
    """The lock and the tombstone could reach it after a later change has seen that it has none."""
    version, key = await stored(small, LOCKABLE)
    stalled = []

    def stall(operation, on_answer, *more):
        if isinstance(operation, (LockObject, *DELETIONS)):
            stalled.append(operation)
        else:
            submit(operation, on_answer, *more)

    client = small.cluster.place(key).primaries[0].client
    submit = client.submit
    with (
        patch.object(client, "submit", stall),
        only_first_takes(small, key, DeleteByBallot),
        pytest.raises(Unavailable),
    ):
        await small.store.delete_object(*X, version=version)
    assert [type(operation) for operation in stalled] == [LockObject, DeleteObject, DeleteObject]


async def test_a_rule_that_meets_a_lock_leaves_no_ballot(small):
    """The hold can still be lifted while a device is down."""
    version, key = await stored(small, LOCKABLE, metadata={LEGAL_HOLD: ON})
    found = await find_certainly(small.cluster, key)
    with pytest.raises(ObjectLocked):
        await Expiry(small.store).delete_version(found, found.entry, take)
    await small.stop(small.nodes[0])
    assert (await change(small, version, hold="OFF")).metadata[LEGAL_HOLD] == "OFF"


@pytest.mark.medium
async def test_changes_of_a_busy_object_all_succeed(small):
    """Many at once, while other clients overwrite it."""
    await stored(small, {})
    changed = []

    async def overwrite():
        while len(changed) < 40:
            await put(small.store, b"x", b"new")

    async def update():
        changed.append(await small.store.update_object(*X, {"meta:a": "b"}, None))

    async with trio.open_nursery() as nursery:
        for task in [overwrite] * 2 + [update] * 40:
            nursery.start_soon(task)
    assert len({info.meta_timestamp for info in changed}) == 40


async def test_a_change_ends_a_deletion_that_reached_no_device(small):
    """It needs every primary once. Later changes, and those of other versions, need a majority."""
    other, _ = await stored(small, LOCKABLE)
    version = await put(small.store, b"x", b"newer")
    with patch("proxy.store.replicas.locking.write", side_effect=ConnectionError), pytest.raises(ConnectionError):
        await small.store.delete_object(*X, version=version)
    await small.stop(*small.nodes.values())  # the devices forget the lock
    await small.start(*small.nodes.values())
    await change(small, version, hold=ON)
    await small.stop(small.nodes[0])
    for changed in (version, other):
        assert (await change(small, changed, hold="OFF")).metadata[LEGAL_HOLD] == "OFF"


@pytest.mark.parametrize("spread", [False, True])
async def test_a_deletion_without_a_ballot_loses_to_a_later_lock(small, spread):
    """It failed before the bucket had object lock. Its tombstone may have been copied to a new disk since."""
    version, key = await stored(small, {VERSIONING: ENABLED})
    with only_first_takes(small, key, *DELETIONS), pytest.raises(Unavailable):
        await small.store.delete_object(*X, version=version)
    await small.stop(small.primaries(key)[0])
    await small.store.update_container(ACCOUNT, b"c", LOCKABLE)
    await change(small, version, hold=ON)
    await small.start(small.primaries(key)[0])
    if spread:
        tombstone, placement = (await entries(small, key))[0], small.cluster.place(key)
        await lose(small, key, 2)
        for replica in placement.primaries[:2]:
            await replica.client.call(DeleteReleased(placement.hash, key, tombstone.timestamp))
    await replicate(small)
    assert await get(small.store, b"x", version) == b"data"


@pytest.mark.parametrize(
    ("old_format", "longer_us", "mode"), [(False, 0, GOVERNANCE), (True, 0, COMPLIANCE), (True, 1, GOVERNANCE)]
)
async def test_replicas_agree_after_a_failed_compliance(small, old_format, longer_us, mode):
    """The later change wins. In format 3 the failed lock is added to it, unless that would extend the lock."""
    with format_3(active=old_format):
        version, key = await fail_compliance(small)
        await change(small, version, hold=ON, retention=pack_retention(Retention(GOVERNANCE, UNTIL_US + longer_us)))
    await small.start(small.primaries(key)[0])
    await replicate(small)
    metadata = (await small.store.head_object(*X)).metadata
    assert (metadata[LEGAL_HOLD], retention_of(metadata).mode) == (ON, mode)


@pytest.mark.parametrize("old_format", [False, True])
async def test_a_deletion_stands_after_a_failed_compliance(small, old_format):
    """The device that stored the lock gives the version up."""
    with format_3(active=old_format):
        version, key = await fail_compliance(small)
        await small.store.delete_object(*X, version=version)
    await small.start(small.primaries(key)[0])
    await replicate(small)
    assert [entry.deleted for entry in await entries(small, key)] == [True] * 3


async def test_devices_refuse_a_proposal_that_ends_an_acknowledged_compliance(small):
    """A ballot does not help a proxy that decides wrongly."""
    version, key = await stored(small, LOCKABLE, metadata={RETENTION: pack_retention(Retention(COMPLIANCE, UNTIL_US))})
    with pytest.raises(ObjectLocked):
        await change(small, version, retention="")
    with pytest.raises(ObjectLocked):
        await small.store.commits.put_held_tombstone(stored_name(X, version), lambda *_: None)
    assert len(set(await entries(small, key))) == 1


async def test_an_old_tombstone_does_not_end_an_acknowledged_compliance_on_a_new_disk(small):
    """One device has the tombstone, one the lock, and one is empty. The tombstone is withdrawn."""
    version, key = await stored(small, LOCKABLE, metadata={RETENTION: pack_retention(Retention(COMPLIANCE, UNTIL_US))})
    await lose(small, key, 2)
    placement = small.cluster.place(key)
    await placement.primaries[0].client.call(DeleteReleased(placement.hash, key, small.cluster.stamp(key)))
    await replicate(small)
    assert await get(small.store, b"x", version) == b"data"


@pytest.mark.parametrize(
    ("written", "later"),
    [({}, {}), ({VERSIONING: ENABLED}, {}), (LOCKABLE, {}), ({}, {VERSIONING: ENABLED})],
    ids=["plain", "version", "lockable", "null version"],
)
async def test_a_listed_name_without_copies_can_be_deleted(small, written, later):
    """Its container can be deleted afterwards, and a second deletion finds nothing."""
    version, key = await stored(small, written)
    if later:
        version = NULL
        await small.store.update_container(ACCOUNT, b"c", later)
    await lose(small, key, 3)
    assert await names(small.store) == [(b"x", 4)]
    await small.store.delete_object(*X, version=version)
    assert (await small.store.list_objects(ACCOUNT, b"c", ListQuery())).items == ()
    assert not await versions(small.store)
    with pytest.raises(NoSuchObject):
        await small.store.delete_object(*X, version=version)
    await small.store.delete_container(ACCOUNT, b"c")


async def test_a_lockable_version_is_not_given_up_while_a_device_is_down(small):
    """That device may have the last copy, with a lock."""
    version, key = await stored(small, LOCKABLE)
    await lose(small, key, 2)
    await small.stop(small.primaries(key)[2])
    with pytest.raises(Unavailable):
        await small.store.delete_object(*X, version=version)
