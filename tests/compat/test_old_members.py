"""The members of 0.1.0's classes work as they did. Classes are imported by their paths of that version."""

from __future__ import annotations

import importlib
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from proxy.identity.users import User
from proxy.s3.call import Call
from proxy.s3.errors import S3Error
from proxy.store.entry import pack_manifest
from proxy.store.model import Manifest, NoSuchObject, PutObjectRequest, Segment
from proxy.store.streams import BytesBody
from scheduler.hypervisor import DiskSpec
from scheduler.records.secrets import PoolSecrets
from scheduler.records.store import NameTaken, NoSuchRecord
from scheduler.records.types import PoolRecord
from scheduler.xen.pool import tags
from storage_node.device.files import record, rows
from storage_node.device.files.index import FORGET_TAG, FORGOTTEN, PLACE
from storage_node.wire.operations import Space
from tests.proxy.s3.client import Answer, S3World, s3_world
from tests.scheduler.served import served_cloud
from tests.scheduler.xen.simulated import MIB, driving, server_spec, shared_sr, simulation
from tests.support.small_cluster import small_cluster
from tests.support.small_device import SMALL_DEVICE


def old(path: str) -> Any:
    """What a program of 0.1.0 gets by this path."""
    module, _, name = path.rpartition(".")
    return getattr(importlib.import_module(module), name)


async def take() -> None:
    """No limit on the rate."""
    await trio.lowlevel.checkpoint()


@pytest.mark.slow
def test_ringstead_itself_loads_no_old_members() -> None:
    """With every module of the product imported, none is there; an old path then brings its own."""
    program = """if True:
        import sys
        from tests.compat.check_members import definitions
        list(definitions())
        assert "old_imports.members" not in sys.modules
        from proxy.store import ObjectStore
        ObjectStore.drop_replaced
        assert "old_imports.members.controller" not in sys.modules"""
    subprocess.run([sys.executable, "-c", program], check=True, cwd=Path(__file__).parents[2])


@pytest.mark.slow
def test_each_old_path_brings_its_members_by_itself() -> None:
    """No class depends on another old path having been imported first."""
    program = """if True:
        import json, os
        from old_imports.table import MOVED, RESTORED
        from tests.compat.check_members import definitions, lost_members
        list(definitions())
        by_module = {}
        for path, members in json.load(open("tests/compat/1/members.json")).items():
            module = path.rpartition(".")[0]
            if MOVED.get(module, module) in RESTORED or module in ("proxy.store", "proxy.s3.buckets"):
                by_module.setdefault(module, {})[path] = members
        for recorded in by_module.values():
            if not os.fork():
                lost = lost_members(recorded)
                print(*lost, end="", flush=True)
                os._exit(bool(lost))
            assert not os.wait()[1]"""
    subprocess.run([sys.executable, "-c", program], check=True, cwd=Path(__file__).parents[2])


async def test_a_crew_serves_what_it_takes() -> None:
    """The connection's coroutine runs once there is something to read, and the old attributes are the new ones."""
    ours, theirs = socket.socketpair()
    wire, waits, served = old("proxy.http.wire.Wire")(ours, "client"), old("proxy.http.crew.Waits")(), trio.Event()

    async def life() -> None:
        ours.close()
        served.set()

    with ours, theirs:
        async with trio.open_nursery() as nursery:
            crew, coroutine = old("proxy.http.crew.Crew")(nursery), life()
            crew.take(fd=ours.fileno(), waits=waits, life=coroutine)
            theirs.send(b"x")
            await served.wait()
            nursery.cancel_scope.cancel()
        crew.close()
    assert old("proxy.http.crew.Member")(0, waits, coroutine).life is coroutine
    wire.patience = patience = old("proxy.http.timeouts.ClientTimeout")()
    assert wire.patience is wire.timeout is patience


def test_a_waiter_says_whether_it_is_decided() -> None:
    """So does a Gather."""
    for waiter in (old("proxy.quorum.Waiter")(), old("proxy.quorum.Gather")(2)):
        assert not waiter.decided
        waiter.decide()
        assert waiter.decided


async def segments_in(store: Any, *names: bytes) -> tuple[Segment, ...]:
    """New objects in a new container."""
    await store.create_account("AUTH_a", {})
    await store.create_container("AUTH_a", b"c", {})
    infos = [await store.put_object("AUTH_a", b"c", name, BytesBody(b"x"), PutObjectRequest()) for name in names]
    return tuple(Segment("AUTH_a", b"c", name, 1, info.etag) for name, info in zip(names, infos, strict=True))


async def exists(store: Any, segment: Segment) -> bool:
    """Whether the object is there."""
    try:
        await store.head_object(segment.account, segment.container, segment.name)
    except NoSuchObject:
        return False
    return True


async def test_replaced_parts_are_dropped_unless_kept() -> None:
    """Segments that the manifest does not own stay too."""
    result = old("proxy.quorum.WriteResult")()
    async with small_cluster(1) as small:
        store = old("proxy.object_puts.ObjectPuts")(small.cluster)
        foreign, kept, dropped = await segments_in(store, b"foreign", b"kept", b"dropped")
        for manifest in (Manifest((foreign,), owned=False), Manifest((kept, dropped), owned=True)):
            result.replaced_manifest = pack_manifest(manifest)
            store.drop_replaced(result, keep=Manifest((kept,), owned=True))
        while await exists(store, dropped):
            await trio.lowlevel.checkpoint()
        assert [await exists(store, each) for each in (foreign, kept)] == [True, True]


async def test_leavings_take_their_old_keyword() -> None:
    """A note of a deleted object is listed, and clearing it deletes the segments."""
    async with small_cluster(1) as small:
        store = small.store
        part, _ = await segments_in(store, b"part", b"whole")
        info = await store.head_object("AUTH_a", b"c", b"whole")
        await store.delete_object("AUTH_a", b"c", b"whole")
        notes, leaving = (
            old("proxy.leavings.Leavings")(store),
            old("proxy.leavings.Leaving")(b"/AUTH_a/c/whole", info.timestamp),
        )
        await notes.note(leaving=leaving, manifest=pack_manifest(Manifest((part,), owned=True)))
        assert await notes.listed(10) == [leaving]
        assert await notes.clear(leaving=leaving, take=take, now_us=store.now_us())
        assert not await exists(store, part)


@pytest.mark.parametrize("path", ["proxy.reaping.Reaping", "ringstead.services.daemons.store_daemons.StoreGraves"])
async def test_a_grave_is_reaped_by_its_old_keyword(path: str) -> None:
    """The deleted account leaves the list."""
    async with small_cluster(1) as small:
        await segments_in(small.store, b"object")
        await small.store.delete_account("AUTH_a")
        graves = old(path)(small.store)
        (grave,) = await graves.graves()
        assert await graves.reap(grave=grave, take=take, note=lambda *counts: None)
        assert await graves.graves() == []


async def test_a_bucket_is_located_for_administrators() -> None:
    """Others are refused, and the user's own and unknown buckets are not found."""
    async with s3_world() as world:
        registry = old("proxy.s3.ownership.BucketRegistry")(world.store, world.store.now_us)
        admin = User("other", "root", admin=True)
        assert await registry.locate(b"bucket", admin) == world.main.user.account
        for bucket, user, code in (
            (b"bucket", world.other.user, "AccessDenied"),
            (b"bucket", world.main.user, "NoSuchBucket"),
            (b"unknown", admin, "NoSuchBucket"),
        ):
            with pytest.raises(S3Error, match=code):
                await registry.locate(bucket, user)


def call_of(world: S3World, operation: str, key: bytes = b"", **headers: str) -> Call:
    """As 0.1.0 made it: without the bucket's settings."""
    request = world.main.request(
        "GET", "/bucket", b"", {name.replace("_", "-"): text for name, text in headers.items()}
    )
    return Call(request, world.main.user, operation, b"bucket", key, {}, BytesBody(b""))


async def test_the_old_s3_operations_answer() -> None:
    """They give the documents and errors that they gave for an untouched bucket."""
    async with s3_world() as world:
        await world.main("PUT", "/bucket/key", b"x")
        subresources = old("proxy.s3.subresources.Subresources")(world.store)

        async def answer(method: Any, operation: str, key: bytes = b"", **headers: str) -> Answer:
            response = await method(call_of(world, operation, key, **headers))
            assert response.status == 200
            return Answer(response, bytes(response.body))

        for subject, key in (("Bucket", b""), ("Object", b"key")):
            await answer(
                getattr(subresources, f"put_{subject.lower()}_acl"), f"Put{subject}Acl", key, x_amz_acl="private"
            )
            acl = await answer(getattr(subresources, f"get_{subject.lower()}_acl"), f"Get{subject}Acl", key)
            assert acl.texts("AccessControlList/Grant/Permission") == ["FULL_CONTROL"]
        for subject in ("AccelerateConfiguration", "Logging", "NotificationConfiguration", "Versioning"):
            assert len((await answer(subresources.get_empty, f"GetBucket{subject}")).xml) == 0
        assert (await answer(subresources.get_empty, "GetBucketRequestPayment")).text("Payer") == "BucketOwner"
        for operation in ("GetObjectRetention", "GetObjectLegalHold"):
            with pytest.raises(S3Error, match="InvalidRequest"):
                await answer(subresources.get_object_lock, operation, b"key")
        buckets = old("proxy.s3.buckets.Buckets")(world.store, None, None, old("proxy.s3.settings.S3Settings")())
        listing = await answer(buckets.list_versions, "ListObjectVersions")
        assert (listing.texts("Version/Key"), listing.texts("Version/VersionId")) == (["key"], ["null"])


@pytest.mark.parametrize("inherits", [False, True])
async def test_daemons_work_through_the_old_protocols(inherits: bool) -> None:
    """A program's own queue and graves need only the old methods, and a paused daemon deletes nothing."""
    done = []

    class Queue(old("replicator.expirer.Queue") if inherits else object):
        shard_count = 0

        async def clear_leavings(self, take: Any) -> int:
            await take()
            done.append("cleared")
            return 0

    class Graves(old("replicator.reaper.Graves") if inherits else object):
        def rank(self) -> int:
            return 0

        async def graves(self) -> list[object]:
            return [SimpleNamespace(account="a", deleted_us=0)]

        async def reap(self, grave: Any, take: Any, note: Any) -> bool:
            await take()
            done.append(grave.account)
            return True

    for daemon in (old("replicator.expirer.Expirer")(Queue()), old("replicator.reaper.Reaper")(graves=Graves())):
        before = list(done)
        daemon.pause()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(daemon.look)
            await trio.testing.wait_all_tasks_blocked()
            assert done == before
            daemon.resume()
    assert done == ["cleared", "a"]


@pytest.mark.medium
async def test_the_desks_have_a_method_for_each_operation(tmp_path: Path) -> None:
    """They answer as the control socket does, and raise the scheduler's errors instead of answering with them."""
    async with served_cloud(tmp_path) as cloud:
        servers = old("ringstead.services.controller.desk.ServerDesk")(cloud.controller, cloud.shelf)
        pools = old("ringstead.services.controller.pool_desk.CloudDesk")(cloud.controller, PoolSecrets(bytes(32)), None)
        made = await servers.create({"name": "web", "flavor": "small", "image": "debian"})
        await cloud.idle()
        assert (await servers.task_wait({"task": made["task"]}))["task"]["state"] == "done"
        assert [each["name"] for each in (await servers.list_servers({}))["servers"]] == ["web"]
        assert (await pools.quota_set({"servers": 3})) == await pools.operations()["quota.show"]({})
        assert (await pools.statistics({}))["servers"] == 1
        with pytest.raises(NoSuchRecord):
            await servers.show({"name": "gone"})
        for desk in (servers, pools):
            for name, method in vars(type(desk)).items():
                if (method.__doc__ or "").startswith("The operation"):
                    operation = method.__doc__.split()[2].removesuffix(".")
                    expected = await outcome(desk.operations()[operation])
                    assert await outcome(getattr(desk, name)) == expected, name


async def outcome(method: Any) -> object:
    """The keys of the answer to a request about things that do not exist, or its error's message."""
    names = ("snapshot", "server", "policy", "format", "object", "checksum", "url", "user", "password", "flavor")
    numbers = ("size_bytes", "disk_bytes", "memory_mib", "vcpus", "vcpu_ratio")
    request = {
        **dict.fromkeys(names, "gone"),
        **dict.fromkeys(numbers, 0),
        "name": "gone",
        "task": 1,
        "action": "START",
    }
    try:
        answer = await method({**request, "dry_run": True})
    except old("scheduler.errors.SchedulerError") as error:
        return str(error)
    return answer.get("error") or sorted(answer)


@pytest.mark.medium
async def test_a_pool_is_added_from_its_record(tmp_path: Path) -> None:
    """It keeps the record's id, and a name is taken once."""
    async with served_cloud(tmp_path) as cloud:
        desk = old("ringstead.services.controller.pool_desk.CloudDesk")(
            cloud.controller, PoolSecrets(bytes(32)), lambda *_: cloud.sim.xen_pool(1)
        )
        await desk.pool_remove({"name": "p2"})
        pool = PoolRecord("mine", "again", "simulated", "root", "off", 1, 2, 0.0)
        await desk.add_pool(pool, "password")
        assert {each["id"] for each in (await desk.pool_list({}))["pools"]} == {"p1", "mine"}
        with pytest.raises(NameTaken):
            await desk.add_pool(pool, "password")


async def test_passports_are_given_taken_and_checked(tmp_path: Path) -> None:
    """Disks get their tags back, and a VM with a passport of another pool is let in."""
    async with simulation(tmp_path) as sim, driving(sim.xen_pool()) as pool:
        inventory, context = await pool.inventory(), pool._context
        await pool.create_server(server_spec(inventory), inventory.hosts[0].uuid)
        arrivals, (vm,), (disk,) = old("scheduler.xen.arrivals.Arrivals")(context), sim.servers(), sim.disks()
        picture = await context.now()
        written = arrivals.disk_tags(picture, picture.record("VM", vm.ref))
        await arrivals.give_passport(picture, vm.ref, picture.record("VM", vm.ref))
        passport = vm["other_config"][tags.MIGRATION_STATE]
        await arrivals.take_passport(vm.ref)
        assert tags.MIGRATION_STATE not in vm["other_config"]

        await context.put_tags("VDI", disk.ref, {}, drop=(tags.DISK,))
        await arrivals.put_back(picture, vm.ref, written)
        assert disk["other_config"][tags.DISK] == "s1-root"

        assert not await arrivals.welcome(await context.now())
        await context.put_tags("VM", vm.ref, {tags.MIGRATION_STATE: f"elsewhere {passport.partition(' ')[2]}"})
        assert await arrivals.welcome(await context.now())
        assert tags.MIGRATION_STATE not in vm["other_config"]


async def test_a_plan_names_the_disks_that_stay(tmp_path: Path) -> None:
    """Those that are not copied; none if the VM leaves its pool."""
    async with simulation(tmp_path, pools=2) as sim, driving(sim.xen_pool()) as pool:
        inventory = await pool.inventory()
        await pool.create_server(server_spec(inventory), inventory.hosts[0].uuid)
        await pool.create_disk(DiskSpec("v1", "volume", MIB, shared_sr(inventory).uuid))
        await pool.attach_disk("s1", "v1")
        volume, root = sorted(sim.disks(), key=lambda disk: disk["name_label"] != "volume")
        plan = old("scheduler.xen.simulator.calls.vm_migrate.Plan")
        inside, across = (
            plan(sim.pool(n), sim.host(0), sim.servers(), {root.ref: (root, root)}, {}, False) for n in (0, 1)
        )
        assert ([vbd["VDI"] for vbd in inside.stays], across.stays) == ([volume.ref], [])


async def test_a_bulk_pool_counts_its_idle_connections() -> None:
    """One is kept after a large upload, until it is closed."""
    old("storage_node.bulk_client.BulkPool")
    async with small_cluster(1, local=False) as small:
        await segments_in(small.store)
        pool = small.cluster.replicas[0].client._pool
        assert pool.idle_count == 0
        await small.store.put_object("AUTH_a", b"c", b"large", BytesBody(bytes(MIB)), PutObjectRequest())
        assert pool.idle_count == 1
        pool.close_idle()
        assert pool.idle_count == 0


HASH = bytes(range(16))
EMPTY = SimpleNamespace(recent={}, index={})


@pytest.mark.parametrize("path", ["storage_node.install.Installer", "storage_node.recovery.Replayer"])
def test_an_installer_counts_what_it_installs(path: str) -> None:
    """Entries, copies, catalogs, rows and what is forgotten change the index, the totals and the live bytes."""
    installer, key = old(path)(EMPTY), b"\x00" + HASH
    batch = installer.batch
    installer.install_entry(HASH, None, (1, 0, 100), record.BLOB, 0, 7, 7, 5000, b"/a/c/o", b"meta", b"b" * 16, 9)
    assert (batch.counters.objects, batch.counters.blob_bytes, batch.live) == (1, 5000, {1: 100})
    assert installer.lookup(key).endswith(b"/a/c/ometa")
    installer.install_copy(key, installer.lookup(key), (2, 64, 100))
    assert (PLACE.unpack_from(installer.lookup(key)), batch.live) == ((2, 64, 100), {1: 0, 2: 100})

    loaded = installer.new_catalog(Space.CONTAINER, HASH, b"/a/c")
    installer.install_catalog(loaded, (3, 0, 50), created=4, deleted=2, touched=6, meta=b"m")
    found, row = loaded.catalog, rows.row_key(rows.row_base(Space.CONTAINER, HASH), b"o")
    assert (found.created, found.deleted, found.touched, found.meta) == (4, 2, 6, b"m")
    for timestamp, deleted, totals in ((7, 0, (1, 1, 5000)), (8, 1, (0, 0, 0)), (9, 0, (1, 1, 5000))):
        installer.install_row(
            loaded, row, installer.lookup(row), (4, 0, 30), deleted, b"o", timestamp, 0, 1, 5000, b"p"
        )
        assert ((found.row_count, found.object_count, found.size_bytes), batch.live[4]) == (totals, 30)

    installer.install_forget(key, (5, 8, 20), 77)
    assert FORGOTTEN.unpack(installer.lookup(FORGET_TAG + key)) == (5, 8, 20, 77)


def test_a_decider_appends_records() -> None:
    """Each gets the place behind the one before, and its bytes are a record of the log."""
    decider = old("storage_node.decide.Decider")(EMPTY, SMALL_DEVICE, lambda: 0)
    batch, fields = decider.batch, (record.TOMBSTONE, 0, HASH, 7, 7, 0, 0, b"/a/c/o", b"", b"")
    batch.segment, batch.offset = 3, 64
    first, second = decider.append(*fields), decider.append(*fields)
    length = record.HEADER_BYTES + 6
    assert (first, second) == ((3, 64, length), (3, 64 + length, length))
    assert batch.records == [record.encode(0, place[1], 0, *fields) for place in (first, second)]
