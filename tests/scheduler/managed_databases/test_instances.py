"""The life of an instance, with model guests."""

import base64
import json

import pytest
import trio

from scheduler.answers.databases import DatabaseUser, LogicalDatabase, NewUser
from scheduler.errors import ErrorKind, ServiceError
from scheduler.managed_databases import postgresql
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseState
from scheduler.records.network.networks import Direction, FloatingIpRecord, PortRecord, RuleRecord, SecurityGroupRecord
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.requests import database_contents as contents
from scheduler.requests import databases as requests
from scheduler.requests.projects import SetQuota
from tests.support.database_models import Data, ModelGuest
from tests.support.databases import GIB, OPERATOR, database_cloud

pytestmark = pytest.mark.slow


def ingress(cloud, instance):
    rules = [each for each in cloud.world.records(RuleRecord) if each.group_id == instance.record.group_id]
    return {(each.given_cidr, each.port_min, each.port_max) for each in rules if each.direction is Direction.INGRESS}


async def refusal(cloud, request):
    with pytest.raises(ServiceError) as caught:
        await cloud.ask(request)
    return caught.value


@pytest.mark.fast
async def test_a_new_instance_runs_with_its_user_and_keeps_no_password(autojump_clock):
    """It has a name, lets only its own network in, is tuned to its flavor, and says that it has one copy."""
    async with database_cloud() as cloud:
        first = {"databases": (LogicalDatabase("shop"),), "users": (NewUser("shop", "correct horse", ("shop",)),)}
        await cloud.create("shop", **first)
        await trio.sleep(15)
        shop = await cloud.show("shop")
        config = cloud.guest(shop).config
        assert (shop.host_name, shop.port, shop.survives_host) == ("shop-db.cloud.internal", 5432, False)
        assert config["allowed"] == ["10.0.0.0/24"]
        assert ingress(cloud, shop) == {("10.0.0.0/24", 5432, 5432)}
        assert (config["settings"]["shared_buffers"], config["source"]) == ("128MB", None)
        assert await cloud.ask(contents.ListDatabaseUsers("shop", "demo")) == (DatabaseUser("shop", ("shop",)),)
        assert shop.repository.latest_s
        assert b"correct horse" not in cloud.world.save()
        assert b"SCRAM" not in cloud.world.save()
        assert b"PRIVATE KEY" not in cloud.world.save()


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"network": ""}, "needs a network"),
        ({"network": "public"}, "is not shared"),
        ({"size_bytes": 1 << 20}, "at least 1 GiB"),
        ({"size_bytes": 1000 * GIB}, "storage"),
        ({"version": "9"}, "there are images of version 15"),
        ({"engine": "mysql"}, "there is postgresql"),
        ({"allowed": ("10.0.0.0/33",)}, "is not an address"),
        ({"settings": {"fsync": "off"}}, "can't be changed"),
        ({"settings": {"shared_buffers": "1GB"}}, "at most 307MB"),
        ({"retention_days": 0}, "1 to 35 days"),
        ({"users": (NewUser("postgres", "x"),)}, "reserves the name"),
        ({"users": (NewUser("a", "x", ("b",)),)}, "does not create"),
        ({"address": "10.9.9.9"}, "in no subnet"),
    ],
)
async def test_a_bad_request_is_refused_and_leaves_nothing(fields, words, autojump_clock):
    """The message names the cause."""
    async with database_cloud() as cloud:
        usual = {"flavor": "small", "size_bytes": GIB, "network": "app"}
        assert words in str(await refusal(cloud, requests.CreateDatabase("shop", "demo", **usual | fields)))
        assert await cloud.ask(requests.ListDatabases("demo")) == ()


async def test_the_parts_count_towards_the_quota(autojump_clock):
    """An instance that would exceed it is refused at once."""
    async with database_cloud() as cloud:
        await cloud.ask(SetQuota("demo", servers=1), OPERATOR)
        await cloud.create("shop")
        error = await refusal(cloud, requests.CreateDatabase("second", "demo", "small", GIB, "app"))
        assert error.kind is ErrorKind.QUOTA


async def test_access_changes_reach_the_firewall_the_guest_and_the_certificate(autojump_clock):
    """The authority stays, so clients keep trusting the instance."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop")
        before = cloud.guest(shop).config["certificate"]
        public = await cloud.do(requests.UpdateDatabase("shop", "demo", allowed=("198.51.100.7",), is_public=True))
        assert public.public_address.startswith("192.0.2.")
        assert ingress(cloud, shop) == {("198.51.100.7/32", 5432, 5432)}
        assert cloud.guest(shop).config["allowed"] == ["198.51.100.7/32"]
        assert cloud.guest(shop).config["certificate"] != before
        assert public.record.certificate == shop.record.certificate
        await cloud.do(requests.UpdateDatabase("shop", "demo", allowed=(), is_public=False))
        assert (ingress(cloud, shop), cloud.world.records(FloatingIpRecord)) == (set(), [])


async def test_a_setting_waits_for_a_restart_and_outranks_the_configuration(autojump_clock):
    """A change of the configuration reaches its instances."""
    async with database_cloud() as cloud:
        await cloud.ask(requests.CreateDatabaseConfiguration("big", "demo", {"work_mem": "8MB", "lock_timeout": "1s"}))
        shop = await cloud.create("shop", configuration="big", settings={"work_mem": "9MB"})
        await cloud.ask(requests.UpdateDatabaseConfiguration("big", "demo", {"max_connections": "77"}))
        assert (await cloud.settled("shop")).record.report.needs_restart
        wanted = {"work_mem": "9MB", "lock_timeout": "1s", "max_connections": "77"}
        assert wanted.items() <= cloud.guest(shop).config["settings"].items()
        assert not (await cloud.do(requests.RestartDatabase("shop", "demo"))).record.report.needs_restart
        assert cloud.guest(shop).restart_count == 1
        assert "detach it" in str(await refusal(cloud, requests.DeleteDatabaseConfiguration("big", "demo")))


async def test_a_restart_resets_a_guest_that_hangs(autojump_clock):
    """Until then the instance is reported as down."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop")
        cloud.guest(shop).is_silent = True
        await trio.sleep(200)
        assert [each.kind for each in (await cloud.show("shop")).problems] == ["down"]
        assert (await cloud.do(requests.RestartDatabase("shop", "demo"))).problems == ()


async def test_a_resize_and_an_upgrade_keep_the_data_and_the_address(autojump_clock):
    """The guest boots with the new flavor's settings, and the root disk does not grow."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop")
        guest = cloud.guest(shop)
        guest.commit("row")
        resized = await cloud.do(requests.ResizeDatabase("shop", "demo", "medium", 3 * GIB))
        assert (guest.started_with["shared_buffers"], resized.record.report.capacity_bytes) == ("512MB", 3 * GIB)
        assert "can't shrink" in str(await refusal(cloud, requests.ResizeDatabase("shop", "demo", size_bytes=GIB)))
        image_id = await cloud.add_image("15.19")
        assert (await cloud.show("shop")).newer_image == "postgresql-15.19"
        upgraded = await cloud.do(requests.UpgradeDatabase("shop", "demo"))
        (server,) = cloud.world.records(ServerRecord)
        assert (server.image_id, server.memory_mib, server.disk_bytes) == (image_id, 2048, GIB)
        assert (upgraded.address, guest.values, guest.creation_count) == (shop.address, ["row"], 1)


async def test_a_new_major_version_is_a_copy(autojump_clock):
    """The old instance stays."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop")
        cloud.guest(shop).commit("row")
        await cloud.add_image("17.5")
        assert "needs a copy" in str(await refusal(cloud, requests.UpgradeDatabase("shop", "demo", "17")))
        copy = await cloud.do(requests.UpgradeDatabase("shop", "demo", "17", "shop17"))
        assert (copy.record.version, cloud.guest(copy).values) == ("17", ["row"])
        assert (await cloud.show("shop")).is_healthy
        assert cloud.repositories.keys[copy.record.id] == (copy.repository.bucket, None)


async def test_a_filling_disk_grows_to_its_limit_and_then_raises_a_problem(autojump_clock):
    """A step that the quota refuses is undone and shown."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop", size_bytes_max=3 * GIB)
        await cloud.ask(SetQuota("demo", disk_bytes=3 * GIB), OPERATOR)
        cloud.guest(shop).used_bytes = int(2.9 * GIB)
        await trio.sleep(200)
        held = await cloud.show("shop")
        assert (held.record.size_bytes, held.record.state) == (2 * GIB, DatabaseState.ACTIVE)
        assert "quota" in held.record.fault
        await cloud.ask(SetQuota("demo", disk_bytes=9 * GIB), OPERATOR)
        await trio.sleep(800)
        full = await cloud.show("shop")
        assert (full.record.size_bytes, [each.kind for each in full.problems]) == (3 * GIB, ["disk"])


async def test_a_deletion_waits_for_the_archive_unless_it_is_forced(autojump_clock):
    """Then nothing of the instance is left but its backups."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop", is_public=True)
        cloud.guest(shop).is_silent = True
        await cloud.ask(requests.DeleteDatabase("shop", "demo"))
        await trio.sleep(120)
        assert "--force" in (await cloud.show("shop")).record.fault
        assert cloud.world.records(VolumeRecord)
        await cloud.delete("shop", force=True)
        kinds = (ServerRecord, VolumeRecord, PortRecord, SecurityGroupRecord, FloatingIpRecord)
        assert not {each.id for kind in kinds for each in cloud.world.records(kind)} & {*shop.record.part_ids}
        assert (cloud.pool.vms, cloud.pool.disks, cloud.repositories.keys) == ({}, {}, {})
        assert [*cloud.repositories.buckets] == [shop.repository.bucket]


async def test_a_volume_that_has_held_data_is_not_filled_again(autojump_clock):
    """A guest that has lost its data gets no source, and one without a server gets no new server."""
    async with database_cloud() as cloud:
        shop = await cloud.create("shop")
        guest = cloud.guest(shop)
        guest.data = guest.config = None
        await cloud.ask(requests.RestartDatabase("shop", "demo"))
        assert "restore the instance" in (await cloud.settled("shop")).record.fault
        with cloud.world.engine.begin() as connection:
            store.remove(connection, ServerRecord, shop.record.server_id)
        await cloud.ask(requests.RestartDatabase("shop", "demo"))
        assert "server has no record" in (await cloud.settled("shop")).record.fault
        assert (guest.creation_count, len(cloud.world.records(VolumeRecord))) == (1, 1)


@pytest.mark.parametrize(
    "lie",
    [
        b"\xff",
        b"[" * 100_000,
        b'{"answer": {"phase": "running", "used_bytes": -1}}',
        b'{"answer": {"phase": "running", "backups": [{"is_full": true, "ended_s": NaN}]}}',
        b'{"answer": {"phase": "running", "jobs": "many"}}',
        b'{"error": {}, "kind": []}',
        json.dumps({"answer": {"phase": "failed", "error": "\x1b[2J\0" * 9999}}).encode(),
    ],
    ids=range(7),
)
async def test_a_guest_that_lies_is_only_down(lie, autojump_clock):
    """Nothing unprintable or long is recorded, and no job of the controller fails."""
    async with database_cloud() as cloud:
        cloud.guest(await cloud.create("shop")).lie = lie
        await trio.sleep(40)
        shop = await cloud.show("shop")
        assert not shop.is_healthy
        assert shop.record.report.error.isprintable()
        assert 0 < len(shop.record.report.error) <= 400
        assert {job.state for job in cloud.service.tools.jobs.statuses()} == {"ok"}


def test_a_verifier_is_that_of_rfc_7677():
    """Its example has the password `pencil`. A soft hyphen is mapped to nothing."""
    salt = base64.b64decode("W22ZaJ0SNY7soEsUEjb6gQ==")
    keys = "WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
    assert postgresql.verifier("pen\u00adcil", salt) == f"SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==${keys}"


async def test_an_instance_that_does_not_start_gets_its_users_once_it_is_repaired(autojump_clock):
    """Until then it has a fault."""
    async with database_cloud() as cloud:
        await cloud.ask(requests.CreateDatabase("shop", "demo", "small", GIB, "app", users=(NewUser("ann", "x"),)))
        volume_id = (await cloud.show("shop")).record.volume_id
        guest = cloud.guests[volume_id] = ModelGuest(cloud.repositories, data=Data(), error="out of memory")
        assert (await cloud.settled("shop")).record.fault == "out of memory"
        guest.error = ""
        await cloud.do(requests.RestartDatabase("shop", "demo"))
        assert [*guest.data.users] == ["ann"]


async def test_a_deletion_resets_a_hung_guest_and_can_get_a_larger_disk(autojump_clock):
    """So its last transaction is archived without force."""
    async with database_cloud() as cloud:
        guest = cloud.guest(shop := await cloud.create("shop"))
        guest.commit("last")
        guest.is_silent = True
        await cloud.ask(requests.DeleteDatabase("shop", "demo"))
        await cloud.ask(requests.ResizeDatabase("shop", "demo", size_bytes=2 * GIB))
        await trio.sleep(60)
        assert cloud.pool.disk_of(shop.record.volume_id).size_bytes == 2 * GIB
        await cloud.gone("shop")
        assert cloud.guest(await cloud.create("again", source="shop")).values == ["last"]
