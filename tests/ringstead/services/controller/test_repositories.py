"""`Repositories` on a real store."""

from __future__ import annotations

from dataclasses import replace

import pytest

from proxy.removal.deleted_accounts import DeletedAccounts
from proxy.store.bucket_settings.lifecycle import LIFECYCLE, pack
from proxy.store.model import NoSuchContainer
from ringstead.services.controller.repositories import moments
from ringstead.services.controller.repositories.description import lifecycle_rules
from ringstead.services.controller.repositories.moments import CLOCK_ERROR_S
from ringstead.services.controller.repositories.service import StoreRepositories
from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases.guest_protocol import piece_path
from scheduler.requests.buckets import DeleteBucket, PutBucket
from tests.proxy.s3.client import s3_world
from tests.proxy.s3.steps import unpaced
from tests.support.repositories import BUCKET, DAY_S, ID, LEASE, Repository, repository

PLACE = ("AUTH_main", BUCKET.encode())


async def kind_of(call) -> ErrorKind:
    with pytest.raises(ServiceError) as caught:
        await call
    return caught.value.kind


async def test_an_intruder_changes_no_earlier_moment():
    """Whatever it hides, overwrites or writes as the moment."""
    async with repository() as it:
        assert await it.service.moments(it.record) == (0, 0)
        first, second = await it.archive("1"), await it.archive("2")
        await it.write("archive/1", None)
        await it.write("archive/2", b"garbage")
        await it.write("archive/0", b"planted")
        for body in (
            None,
            b"",
            b"nan",
            b"inf",
            b"-1",
            b"1e99",
            b"\xff",
            b"1" * 200_000,
            b"1",
            repr(first + 1).encode(),
            None,
        ):
            await it.write("moment", body)
        for service in (it.service, StoreRepositories(it.buckets)):
            assert await service.moments(it.record) == (first, second)
        await it.write("moment", b"999999999999")
        assert second < (await it.service.moments(it.record))[1] <= it.now_s + CLOCK_ERROR_S
        assert await it.restored(first) == {"1": b"1"}
        assert await it.restored(first + 1) == await it.restored(second) == {"1": b"1", "2": b"2"}
        for moment_s in (first - 1, it.now_s + 60, float("nan")):
            assert await kind_of(it.service.view(it.record, moment_s)) is ErrorKind.NOT_FOUND


async def test_the_range_costs_the_same_however_many_versions_there_are(monkeypatch):
    """Nonsense is read only while it is new."""
    async with repository() as it:
        for number in range(10):
            latest = await it.archive(str(number))
        for _ in range(20):
            await it.write("moment", b"nonsense")
        it.ahead_s += 600
        await it.service.moments(it.record)
        opened, open_object = [], it.store.open_object
        monkeypatch.setattr(
            it.store, "open_object", lambda *name, **more: opened.append(name) or open_object(*name, **more)
        )
        assert (await it.service.moments(it.record))[1] == latest
        assert len(opened) == 3


async def test_a_flood_of_moments_holds_up_only_the_range(monkeypatch):
    """Each search goes on from the last, and equal versions are read once."""
    monkeypatch.setattr(moments, "WORK_MAX", 300)
    async with repository() as it:
        honest = await it.archive("1")
        for body in (*b"abcdef", *b"g" * 6):
            await it.write("moment", bytes([body]))
        it.ahead_s += 600
        assert await it.restored(honest) == {"1": b"1"}
        assert [each.latest_s for each in await it.service.find("main")] == [0]
        assert await kind_of(it.service.moments(it.record)) is ErrorKind.UNAVAILABLE
        newer = await it.archive("2")
        assert await it.service.moments(it.record) == (honest, newer)


async def test_a_rule_that_is_too_short_is_repaired():
    """A stalled controller can write one."""
    async with repository() as it:
        await it.store.update_container(*PLACE, {LIFECYCLE: pack(lifecycle_rules(1))})
        await it.service.moments(it.record)
        assert (await it.store.settings(*PLACE)).lifecycle == lifecycle_rules(7)


async def test_hidden_versions_last_for_the_retention():
    """A longer retention brings nothing back, and an outdated description does not shorten it."""
    async with repository() as it:
        first = await it.archive("1")
        await it.write("archive/1", None)
        await it.write("exports/job", b"dump")
        await it.archive("2", after_s=7 * DAY_S)
        await it.expire()
        assert await it.restored(first) == {"1": b"1"}
        latest = await it.archive("3", after_s=3 * DAY_S)
        await it.expire()
        await it.expire()
        versions = await it.world.main("GET", f"/{BUCKET}", query="versions")
        assert {*versions.texts("Version/Key"), *versions.texts("DeleteMarker/Key")} == {
            *("description.json", "repo/archive/2", "repo/archive/3", "repo/moment")
        }
        await it.put(retention_days=30, retention_set_s=2)
        assert await it.service.moments(it.record) == (pytest.approx(it.now_s - 7 * DAY_S, abs=60), latest)
        for retention_set_s, kept_days in ((1, 31), (3, 4)):
            await it.put(retention_days=3, retention_set_s=retention_set_s)
            assert (await it.store.settings(*PLACE)).lifecycle[0].noncurrent_days == kept_days


async def test_the_pieces_of_a_transfer_leave_no_version():
    """Those of other transfers stay, and so do the backups."""
    async with repository() as it:
        moment_s = await it.archive("1")
        for name, content in (("one", b"first"), ("one", b"again"), ("one2", b"other")):
            await it.service.put_piece(it.record, piece_path(name, 0), content)
        assert await it.service.read_piece(it.record, piece_path("one", 0)) == b"again"
        assert await it.service.delete_pieces(it.record, "one")
        assert await kind_of(it.service.read_piece(it.record, piece_path("one", 0))) is ErrorKind.NOT_FOUND
        versions = await it.world.main("GET", f"/{BUCKET}", query="versions")
        assert [key for key in versions.texts("Version/Key") if "exports" in key] == ["repo/exports/one2.000000.gz"]
        assert await it.restored(moment_s) == {"1": b"1"}
        assert await kind_of(it.service.delete_pieces(replace(it.record, id="other"), "one2")) is ErrorKind.CONFLICT


async def test_a_purge_needs_the_record_the_bucket_and_the_time():
    """The last moment is restorable until then, and a deletion is never undone or moved forward."""
    async with repository() as it:
        await it.archive("1")
        alive, early = it.record, replace(it.record, description=replace(it.record.description, deleted_s=1))
        it.ahead_s += 30 * DAY_S
        assert await kind_of(it.service.purge(early, LEASE)) is ErrorKind.CONFLICT
        await it.put(deleted_s=it.now_s)
        for outdated in (alive, early):
            await it.service.put(outdated, LEASE)
        assert await kind_of(it.service.purge(early, LEASE)) is ErrorKind.CONFLICT
        last = await it.archive("2", after_s=DAY_S)  # it lives on after all
        it.ahead_s += 6.5 * DAY_S
        assert await kind_of(it.service.purge(it.record, LEASE)) is ErrorKind.CONFLICT
        it.ahead_s += DAY_S
        await it.expire()
        assert await it.service.moments(it.record) == (last, last)
        assert await it.restored(last) == {"1": b"1", "2": b"2"}
        assert await kind_of(it.service.purge(alive, LEASE)) is ErrorKind.CONFLICT
        assert [await StoreRepositories(it.buckets).purge(it.record, LEASE) for _ in range(3)] == [False, True, True]
        assert await it.service.moments(it.record) == (0, 0)


@pytest.mark.slow
async def test_a_purge_deletes_many_versions_of_one_name():
    """They share one lock."""
    async with repository(3) as it:
        for _ in range(300):
            await it.write("moment", b"1")
        await it.put(deleted_s=it.now_s)
        it.ahead_s += 8 * DAY_S
        assert [await it.service.purge(it.record, LEASE) for _ in range(3)] == [False, False, True]


async def test_a_members_bucket_is_never_taken_over():
    """Not even with a stack's mark of the same id. The instance can still be deleted."""
    async with s3_world() as world:
        it = Repository(world)
        await it.buckets(PutBucket(BUCKET, "main", ID), "main:tester", False)
        assert await kind_of(it.put()) is ErrorKind.CONFLICT
        assert (await (await it.key(ID, BUCKET))("PUT", f"/{BUCKET}/repo/a")).status == 403
        await it.put(deleted_s=1)
        assert await it.service.purge(it.record, LEASE)
        assert (await world.main("PUT", f"/{BUCKET}/a")).status == 200


async def test_a_stack_cannot_delete_it_and_the_reaper_can():
    """The reaper removes a deleted project's account."""
    async with repository() as it:
        await it.archive("1")
        deletion = it.buckets(DeleteBucket(BUCKET, "main", ID, purge=True), "main:tester", False)
        assert await kind_of(deletion) is ErrorKind.FORBIDDEN
        await it.store.delete_account("AUTH_main")
        accounts = DeletedAccounts(it.store, it.store.now_us)
        assert await accounts.remove(*await accounts.pending(), unpaced, lambda *_: None)
        with pytest.raises(NoSuchContainer):
            await it.store.head_container(*PLACE)
