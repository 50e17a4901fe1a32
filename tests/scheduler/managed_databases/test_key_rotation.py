"""Guests get the credentials and authorities of each generation of the cluster key by themselves."""

from __future__ import annotations

from unittest.mock import patch

import pytest
import trio

from scheduler.answers.cluster_key import EarlierSecret, SecretKind
from scheduler.errors import ErrorKind, ServiceError
from scheduler.leases.attempts import HELD
from scheduler.leases.standing import MustBeHeld, StandingLease
from scheduler.managed_databases.engine import parts
from scheduler.managed_databases.repositories import AccessKey
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord
from scheduler.records.key_marks import accepted_mark, present_mark
from scheduler.requests.cluster_key import ListDatabasesAwaitingKeys, ListEarlierSecrets
from storage_node.wire.store_relay import authorities_pem
from tests.support.databases import OPERATOR, DatabaseCloud, database_cloud

PROMPT_S = 8


@pytest.fixture
async def cloud(autojump_clock):
    """Its store gives each generation another secret."""
    async with database_cloud() as made:
        grant = made.repositories.grant

        async def grant_by_generation(*arguments) -> AccessKey:
            key = await grant(*arguments)
            return AccessKey(key.region, key.access_key, f"secret {present_mark(made.world.keys())}")

        made.repositories.grant = grant_by_generation
        yield made


async def awaiting(cloud: DatabaseCloud) -> list[tuple[str, bool]]:
    return [(each.name, each.is_answering) for each in await cloud.ask(ListDatabasesAwaitingKeys(), OPERATOR)]


async def assert_follows(cloud: DatabaseCloud, instance) -> None:
    await trio.sleep(PROMPT_S)
    keys, given = cloud.world.keys(), cloud.guest(instance).config["store"]
    assert (given["certificate"], given["secret_key"]) == (authorities_pem(keys), f"secret {present_mark(keys)}")
    assert await awaiting(cloud) == []


async def hold(cloud: DatabaseCloud, instance) -> None:
    database = cloud.service.tools.database
    await database.transact(lambda each: store.change(each, DatabaseRecord, instance.record.id, fault=HELD))


async def test_a_guest_follows_each_stage_without_a_restart(cloud):
    shop, keys = await cloud.create("shop"), cloud.world.keys
    assert "key_mark" not in shop.record.report
    for stage, authority_count in ((keys.stage, 2), (keys.activate, 2), (keys.end_earlier, 1)):
        with_earlier_keys = ListDatabasesAwaitingKeys(accepted_mark(keys()))
        assert not await cloud.ask(with_earlier_keys, OPERATOR)
        stage()
        await assert_follows(cloud, shop)
        assert await cloud.ask(with_earlier_keys, OPERATOR)
        assert cloud.guest(shop).config["store"]["certificate"].count("BEGIN") == authority_count
    assert cloud.guest(shop).restart_count == 0


async def test_keys_that_the_controller_lacks_are_awaited(cloud):
    await cloud.create("shop")
    (found,) = await cloud.ask(ListDatabasesAwaitingKeys("later"), OPERATOR)
    assert (found.name, found.is_answering) == ("shop", True)


@pytest.mark.parametrize("is_held", [False, True])
async def test_a_guest_that_missed_the_rotation_recovers(cloud, is_held):
    shop = await cloud.create("shop")
    if is_held:
        await hold(cloud, shop)
    cloud.guest(shop).is_silent = True
    cloud.world.keys.rotate(now=True)
    await trio.sleep(100)
    assert await awaiting(cloud) == [("shop", False)]
    cloud.guest(shop).is_silent = False
    await trio.sleep(PROMPT_S)
    await assert_follows(cloud, shop)
    assert (await cloud.show("shop")).record.fault == (HELD if is_held else "")


async def test_a_held_guest_is_left_alone_if_its_keys_kill_controllers_too(cloud):
    shop = await cloud.create("shop")
    await hold(cloud, shop)
    before = cloud.guest(shop).config
    with patch.object(StandingLease, "step", side_effect=MustBeHeld):
        cloud.world.keys.rotate(now=True)
        await trio.sleep(PROMPT_S)
    await trio.sleep(100)
    assert (await awaiting(cloud), cloud.guest(shop).config) == ([("shop", False)], before)


async def test_an_instance_that_cannot_converge_gets_the_keys(cloud):
    shop = await cloud.create("shop")
    with patch.object(parts, "converge_access", side_effect=ServiceError(ErrorKind.CONFLICT, "no address is left")):
        cloud.world.keys.rotate(now=True)
        await assert_follows(cloud, shop)


async def test_only_an_earlier_instance_has_an_earlier_authority(cloud):
    await cloud.create("old")
    cloud.world.keys.rotate()
    await cloud.create("new")
    assert await cloud.ask(ListEarlierSecrets(), OPERATOR) == (EarlierSecret(SecretKind.DATABASE_CA, "demo", "old"),)
