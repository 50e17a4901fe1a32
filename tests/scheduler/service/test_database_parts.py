"""Every changing request is pointed at the parts of a database instance: by id, by its beginning, and by name."""

from __future__ import annotations

import itertools
import uuid
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from ringstead.api.core.rights import may
from scheduler.answers.networks import Gateway
from scheduler.drivers.hypervisor import PowerAction
from scheduler.errors import ErrorKind, ServiceError
from scheduler.lifecycle.backups.schedules import ScheduleSettings, sources_of
from scheduler.lifecycle.observed.repair import compare
from scheduler.lifecycle.self_service import SelfService
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnets import SubnetChange
from scheduler.networks.ports import NewNic
from scheduler.records import store
from scheduler.records.applications.databases import (
    DatabaseRecord,
    DatabaseState,
    RepositoryDescription,
    RepositoryRecord,
)
from scheduler.records.network.networks import FloatingIpRecord, Protection, RuleRecord, SubnetRecord
from scheduler.records.types import ServerRecord
from scheduler.records.volume.backups import ScheduleRecord
from scheduler.requests import alarms, backups, guests, images, networks, ports, routers, servers, volumes
from scheduler.requests import security_groups as groups
from scheduler.requests.base import Request
from scheduler.requests.projects import ClearProject
from scheduler.service.compute import servers as server_handlers
from scheduler.service.service import Caller
from tests.scheduler.service import test_isolation as isolation
from tests.scheduler.service.fields import references_of
from tests.scheduler.service.test_isolation import BOB, add_network, as_bob, furnish, tables
from tests.scheduler.service.test_service import REQUESTS
from tests.scheduler.site import MIB, Site, running_site
from tests.support.balancers import allow_balancers

INSTANCE, SERVER, VOLUME, PORT, GROUP, FLOATING = (str(uuid.UUID(int=each << 120)) for each in range(0xD0, 0xD6))
ENGINE = Caller("controller", "bob", database_id=INSTANCE)
THRESHOLD = {
    "metric": "cpu_util",
    "threshold": 80,
    "aggregation_method": "mean",
    "resource_type": "instance",
    "resource_id": SERVER,
}
HARMLESS = {"near", "same_host_as", "different_host_from", "remote_group"}
"""Fields that may name a part."""


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    """The project `bob` has an instance `shop`, whose parts do not exist yet."""
    async with running_site(tmp_path, may) as made:
        made.controller.self_service = SelfService(range(100, 110))
        await add_network(made, "app", "bob", 7, protection=Protection.SECURITY_GROUPS)
        [subnet] = made.records(SubnetRecord)
        wanted = ("postgresql", "15", "", "small", MIB, subnet.network_id, SERVER, VOLUME, PORT, GROUP, FLOATING, "")
        with made.engine.begin() as connection:
            instance = DatabaseRecord(INSTANCE, "shop", "bob", DatabaseState.ACTIVE, 0.0, *wanted, subnet_id=subnet.id)
            store.add(connection, instance)
        yield made


async def ask_all(site: Site, caller: Caller, *requests: Request[Any]) -> None:
    """Each must succeed."""
    for request in requests:
        await site.service.ask(caller, request)
        await site.settle()


async def build_parts(site: Site) -> None:
    """All but the floating IP, as the engine would."""
    server = NewServer("part", "bob", "small", "debian", zone="z1", cards=(NewNic("", port=PORT),), id=SERVER)
    await ask_all(
        site,
        ENGINE,
        groups.CreateSecurityGroup("part", "bob", id=GROUP),
        groups.AddRule(GROUP, "bob", NewRule(ports=(5432, 5432))),
        ports.CreatePort("part", "bob", "app", security_groups=(GROUP,), id=PORT),
        volumes.CreateVolume("part", "bob", MIB, "z1", id=VOLUME),
        servers.CreateServer(server),
        volumes.AttachVolume(VOLUME, "bob", SERVER),
    )


async def refusal(site: Site, caller: Caller, request: Request[Any]) -> str:
    """The message of a FORBIDDEN."""
    with pytest.raises(ServiceError) as caught:
        await site.service.ask(caller, request)
    assert caught.value.kind is ErrorKind.FORBIDDEN, caught.value
    return str(caught.value)


def rows_of_parts(site: Site) -> list[Any]:
    """The rows of any table that have a part's id as a value, except other groups' rules that mention it."""
    ids = (SERVER, VOLUME, PORT, GROUP, FLOATING)
    rows = [row for each in tables(site).values() for row in each if any(value in ids for value in row)]
    return [row for row in rows if getattr(row, "remote_group_id", "") != GROUP]


@pytest.mark.slow
async def test_no_field_of_any_request_changes_a_part(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The refusal names the instance and the command, unless the field only mentions a part."""
    allow_balancers(monkeypatch)
    monkeypatch.setattr(server_handlers, "hosts_without_hardware", lambda *_: {})
    for key in ("CreateServer", "PreviewServer"):  # bob has two networks
        monkeypatch.setitem(isolation.FILLED, key, isolation.FILLED[key] | {"wanted.network": "bob-network"})
    await add_network(site, "public", "admin", 9, external=True)
    await furnish(site, "bob", 2)
    own = await isolation.own_objects(site)
    await build_parts(site)
    await ask_all(site, BOB, routers.CreateRouter("edge", "bob", "public", "small", "debian", subnets=("app",)))
    await ask_all(site, ENGINE, routers.CreateFloatingIp("", "bob", "public", port=PORT, id=FLOATING))
    [floating] = site.records(FloatingIpRecord, id=FLOATING)
    names = {
        kind: [each, each[:8], floating.name if each == FLOATING else "part"]
        for kind, each in zip(
            ("server", "volume", "port", "security-group", "floating-ip"),
            (SERVER, VOLUME, PORT, GROUP, FLOATING),
            strict=True,
        )
    }
    names["id"] = [SERVER, VOLUME, PORT, GROUP, FLOATING]
    before, wrong, refused, numbers = rows_of_parts(site), [], 0, itertools.count()
    for request in REQUESTS:
        if (
            request.action.startswith("database")
            or request.is_read
            or request.action.partition(".")[0] in isolation.OPERATORS
        ):
            continue
        for path, kind in references_of(request):
            for name in names.get(kind, ()) if isolation.is_looked_up(request, path, kind) else ():
                found = await isolation.outcome(site, own | {"name": f"new{next(numbers)}"}, request, path, name)
                await site.settle()
                is_named = found[0] is ErrorKind.FORBIDDEN and "instance shop; " in found[1]
                refused += is_named
                if request.action == "network.trace" or (path[-1] in HARMLESS and request is not volumes.MoveVolume):
                    is_right = not is_named
                else:
                    is_right = found[0] is ErrorKind.FORBIDDEN or "has no NIC 'NAME'" in found[1]
                if not is_right:
                    wrong.append(f"{request.__name__}.{'.'.join(path)} = {name}: {found}"[:300])
                    break
    assert not wrong, "\n".join(wrong)
    assert refused > 400

    for request in (  # these name no part
        routers.DeleteRouter("edge", "bob"),
        routers.RemoveRouterSubnet("edge", "bob", "app"),
        routers.UpdateRouter("edge", "bob", gateway=Gateway()),
        networks.DeleteSubnet("app", "bob"),
        networks.DeleteNetwork("app", "bob"),
    ):
        with pytest.raises(ServiceError):
            await as_bob(site, request)
    assert rows_of_parts(site) == before


async def test_a_reserved_id_is_nobodys_id_or_name(site: Site) -> None:
    """Another project does not learn of the instance."""
    for request in (
        volumes.CreateVolume("mine", "bob", MIB, "z1", id=VOLUME),
        volumes.CreateVolume(VOLUME, "bob", MIB, "z1"),
        groups.CreateSecurityGroup("mine", "bob", id=FLOATING),
    ):
        assert "is part of database instance shop; " in await refusal(site, BOB, request)
        with pytest.raises(ServiceError, match=r"^the id \S+ is in use"):
            await site.service.ask(Caller("ann", "ann"), replace(request, project="ann"))
    inside = NewServer("web", "bob", "small", "debian", block_devices=(BlockDevice(size_bytes=MIB, id=VOLUME),))
    with pytest.raises(ServiceError, match="can't have chosen ids"):
        await as_bob(site, servers.CreateServer(inside))


@pytest.mark.slow
async def test_the_engine_reaches_only_its_instances_parts(site: Site) -> None:
    """It deletes them whatever mentions them."""
    await build_parts(site)
    await ask_all(
        site,
        BOB,
        volumes.CreateVolume("mine", "bob", MIB, near=SERVER),
        groups.CreateSecurityGroup("web", "bob"),
        groups.AddRule("web", "bob", NewRule(ports=(1, 1), remote_group=GROUP)),
        alarms.CreateAlarm("busy", "bob", {"type": "gnocchi_resources_threshold", "rule": THRESHOLD}),
    )
    for request in (volumes.DeleteVolume("mine", "bob"), volumes.CreateVolume("more", "bob", MIB, "z1")):
        assert "is no part of database instance" in await refusal(site, ENGINE, request)
    other = replace(ENGINE, database_id=isolation.NOTHING)
    assert "instance shop" in await refusal(site, other, servers.DeleteServer(SERVER, "bob"))
    await ask_all(
        site,
        ENGINE,
        servers.DeleteServer(SERVER, "bob"),
        volumes.DeleteVolume(VOLUME, "bob"),
        ports.DeletePort(PORT, "bob"),
        groups.DeleteSecurityGroup(GROUP, "bob", with_referring_rules=True),
    )
    assert site.records(RuleRecord) == []


@pytest.mark.slow
async def test_administrators_operate_parts_but_do_not_remove_them(site: Site) -> None:
    """Members still read them, and delete their image. The reconciler and backup schedules pass over them."""
    await build_parts(site)
    await site.ask(guests.CreateConsoleToken(SERVER, "bob"))
    await site.do(servers.SwitchServer(SERVER, "bob", PowerAction.RESET))
    await site.do(servers.MigrateServer(SERVER, "bob"))
    for request in (
        servers.DeleteServer(SERVER, "bob"),
        servers.DisownServer(SERVER, "bob", release_addresses=True),
        volumes.DetachVolume(VOLUME, "bob"),
        networks.RemoveCard(SERVER, "bob", PORT),
    ):
        assert "delete the instance with `ringstead database delete`" in await site.refused(request)
    assert SERVER in repr(await as_bob(site, servers.ShowServer(SERVER, "bob")))
    assert "instance shop" in await refusal(site, BOB, servers.FindConsole(SERVER, "bob"))
    await site.ask(images.DeleteImage("debian"))
    assert await compare(site.tools, pause_s=0) == []
    await as_bob(site, backups.CreateSchedule("all", "bob", ScheduleSettings(tags=("any",))))
    with site.engine.begin() as connection:
        store.change(connection, ServerRecord, SERVER, tags=("any",))
        assert sources_of(connection, store.all_of(connection, ScheduleRecord)[0]) == []


async def test_an_instance_keeps_its_way_to_the_store(site: Site) -> None:
    """Its subnet keeps DHCP, and its network stays up."""
    for request in (
        networks.UpdateSubnet("app", "bob", change=SubnetChange(dhcp_asked=False)),
        networks.UpdateNetwork("app", "bob", up=False),
    ):
        assert "would stop the backups of database instance shop" in await refusal(site, BOB, request)
    await as_bob(site, networks.UpdateSubnet("app", "bob", change=SubnetChange(dns=("192.0.2.1",))))


async def test_a_project_outlives_its_instances_and_their_backups(site: Site) -> None:
    """The refusal does not ask for parts to be deleted."""
    assert "database instances (1); delete them with `ringstead database" in await site.refused(ClearProject("bob"))
    with site.engine.begin() as connection:
        store.add(connection, RepositoryRecord(isolation.NOTHING, "old", "ann", "bucket", RepositoryDescription()))
    assert "when their retention ends" in await site.refused(ClearProject("ann"))
