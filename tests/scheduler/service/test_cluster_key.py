"""Which passwords, certificates and webhooks are older than the present cluster key."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringstead.api.core.rights import may
from scheduler.answers.cluster_key import SecretKind
from scheduler.errors import ErrorKind, ServiceError
from scheduler.images.allow_list import AllowList
from scheduler.records import store
from scheduler.records.network.balancers import CertificateRecord
from scheduler.records.secrets import PoolSecrets, SecretUnreadable
from scheduler.records.types import HostRecord
from scheduler.requests.alarms import CreateAlarm, UpdateAlarm
from scheduler.requests.cluster_key import ExpireSignalUrls, ListDatabasesAwaitingKeys, ListEarlierSecrets
from scheduler.service.service import Caller, CloudService
from tests.scheduler.lifecycle.world import World

ADMIN = Caller("root", admin=True)


async def earlier(cloud: CloudService) -> list[tuple[SecretKind, str]]:
    return [(each.kind, each.name) for each in await cloud.ask(ADMIN, ListEarlierSecrets())]


@pytest.mark.parametrize("kind", [ListEarlierSecrets, ExpireSignalUrls, ListDatabasesAwaitingKeys])
async def test_members_may_not_ask(kind):
    world = World()
    with pytest.raises(ServiceError) as refused:
        await world.service(world.controller(), may).ask(Caller("demo:alice", "demo"), kind())
    assert refused.value.kind is ErrorKind.FORBIDDEN


async def test_a_password_is_earlier_until_it_is_another():
    """Setting it again, or moving it, seals it under the present key but does not make it new."""
    world = World()
    cloud, secrets = world.service(world.controller(), may), PoolSecrets(world.keys)
    with world.engine.begin() as connection:
        store.add(connection, HostRecord("h", "p1", 1, "n2", "192.0.2.2"))
        store.add(connection, CertificateRecord("c", "shop", "demo", (), "", "", 0.0, 0.0))
        secrets.seal(connection, "p1", "old")
        secrets.seal_bmc(connection, "machine", "old")
        secrets.seal_certificate(connection, "c", "pem")
    assert await earlier(cloud) == []

    world.keys.rotate(now=True)
    with world.engine.begin() as connection:
        for _ in range(2):
            secrets.seal(connection, "p1", "old")
        secrets.copy_bmc(connection, "machine", "h", "n2")
        assert (secrets.open(connection, "p1"), secrets.open_bmc(connection, "h", "n2")) == ("old", "old")
        assert secrets.open_certificate(connection, "c") == "pem"
        with pytest.raises(SecretUnreadable):
            PoolSecrets(world.keys().first).open(connection, "p1")
    certificate = (SecretKind.BALANCER_KEY, "shop")
    assert await earlier(cloud) == [(SecretKind.POOL_PASSWORD, "p1"), (SecretKind.BMC_PASSWORD, "n2"), certificate]

    with world.engine.begin() as connection:
        secrets.seal(connection, "p1", "new")
        secrets.seal_bmc(connection, "h", "new")
    assert await earlier(cloud) == [certificate]


async def test_a_webhook_is_earlier_until_it_is_replaced():
    world = World()
    controller = world.controller()
    controller.self_service = replace(controller.self_service, alarm_webhooks=AllowList.parse(["https://hooks.test/"]))
    cloud = world.service(controller, may)
    old, new = "https://hooks.test/old", "https://hooks.test/new"
    await cloud.ask(ADMIN, CreateAlarm("hook", "demo", {"type": "event", "alarm_actions": [old]}))
    await cloud.ask(ADMIN, CreateAlarm("log", "demo", {"type": "event", "alarm_actions": ["log://"]}))
    world.keys.rotate()
    await cloud.ask(ADMIN, UpdateAlarm("hook", "demo", {"alarm_actions": [old, new]}))
    assert await earlier(cloud) == [(SecretKind.ALARM_WEBHOOK, "hook")]
    await cloud.ask(ADMIN, UpdateAlarm("hook", "demo", {"alarm_actions": [new]}))
    assert await earlier(cloud) == []
