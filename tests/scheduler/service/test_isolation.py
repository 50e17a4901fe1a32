"""A member tries every request with another project's objects: by id, by name, and by the pool's own names."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import select

from ringstead.api.core.rights import may
from scheduler.answers.images import TemplateDetails
from scheduler.answers.networks import Gateway
from scheduler.drivers.hypervisor import PowerAction, Unreachable
from scheduler.drivers.networking import networking_of
from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot.keys import generate
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.lifecycle.clones.request import NewClone
from scheduler.lifecycle.self_service import SelfService
from scheduler.lifecycle.servers.new_server import DefaultNetwork, NewServer
from scheduler.networks.balancers.wanted import NewListener, NewMember, NewPool, Vip
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnet_pools import PoolSettings
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic, WantedAddress
from scheduler.records import store
from scheduler.records.kinds import BY_NAME
from scheduler.records.mapping.declaration import Owner
from scheduler.records.network.balancers import (
    ListenerRecord,
    MemberPoolRecord,
    MemberRecord,
)
from scheduler.records.network.networks import (
    NetworkRecord,
    PortForwardingRecord,
    PortRecord,
    Protection,
    RuleRecord,
    SecurityGroupRecord,
)
from scheduler.records.network.qos import QosPolicyRecord
from scheduler.records.types import (
    ServerRecord,
    SnapshotRecord,
    TaskRecord,
    Visibility,
    VolumeRecord,
)
from scheduler.requests import (
    backups,
    balancers,
    guests,
    images,
    networks,
    ports,
    projects,
    routers,
    volumes,
)
from scheduler.requests import security_groups as groups
from scheduler.requests.base import InProject, Request, Resource
from scheduler.requests.images import UpdateImage
from scheduler.requests.pools import SetPool
from scheduler.requests.server_imports import PlanImport, UploadImport
from scheduler.requests.servers import (
    CloneServer,
    CreateGroup,
    CreateServer,
    DeleteServer,
    ExplainPlacement,
    ListServers,
    LockServer,
    PreviewServer,
    RevertServer,
    SnapshotServer,
    SwitchServer,
)
from scheduler.requests.stats import ListServerStats
from scheduler.service.compute import servers
from scheduler.service.service import Caller
from scheduler.sql.metadata import METADATA
from tests.scheduler.service.fields import build, references_of
from tests.scheduler.service.test_service import REQUESTS
from tests.scheduler.site import MIB, Site, running_site
from tests.support.balancers import allow_balancers
from tests.support.resources import samples
from tests.support.resources.database_instances import allow_databases

pytestmark = pytest.mark.slow

BOB = Caller("bob", "bob")
ETH0 = "Pool-wide network associated with eth0"
NOTHING = str(uuid.UUID(int=404))
OPERATORS = (
    "aggregate",
    "backup-replica",
    "chassis",
    "cloud",
    "database-repository",
    "flavor",
    "host",
    "machine",
    "machine-port",
    "pool",
    "pool-network",
    "qos-spec",
    "storage",
    "volume-type",
    "zone",
)
"""Kinds that belong to no project."""
OPEN_LISTS = ("flavor.list", "volume-type.list", "zone.list")
"""The only requests about those kinds that members may make."""
KINDS = {name: kind.record for name, kind in BY_NAME.items() if kind.owner is Owner.PROJECT or name == "image"}
FILLED: dict[str, dict[str, Any]] = {
    "BeginImport": {"machine.firmware": "bios", "machine.vcpus": 1},
    "AddRule": {"wanted.protocol": "any"},
    "AddRules": {"wanted.protocol": "any"},
    "AddRulesToGroups": {"wanted.wanted.protocol": "any"},
    "CheckNeed": {"need.flavor": "small", "need.image": "debian"},
    "CheckRoom": {"needs.flavor": "small", "needs.image": "debian"},
    "CreateBackup.id": {"server": "bob-server"},
    "CreateBalancer": {"vip.subnet": "bob-subnet"},
    "CreateDatabase": {"flavor": "small", "size_bytes": 1 << 30, "network": "bob-network"},
    "CreateFloatingIp": {"name": "", "network": "public"},
    "CreateRouter": {"external": "public"},
    "CreateVolume": {"size_bytes": MIB},
    "MoveVolume": {"name": "bob-spare", "zone": "z2"},
    "UpdateRouter.gateway.second_address.subnet_id": {"gateway.network": "public"},
    "UpdateListener": {"listener": "80"},
    "TraceConnection": {"target": "10.0.0.1"},
    "UpdateRouter.gateway.address.subnet_id": {"gateway.network": "public"},
    **{
        f"{request}{field}": filled
        for request in ("CreateServer", "PreviewServer")
        for field, filled in (
            ("", {"wanted.image": "debian"}),
            (".wanted.template", {"wanted.image": ""}),
            (".wanted.boot_volume", {"wanted.image": ""}),
        )
    },
}
"""By request, or by request and field: what else it needs to get as far as looking that field up."""
NOT_PREVIEWED = {"id", "first_boot", "security_groups", "block_devices"}
"""Fields of a new server that a preview does not read."""


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    """With the rights of the HTTP APIs."""
    async with running_site(tmp_path, may) as made:
        made.controller.self_service = SelfService(range(100, 110))
        yield made


async def as_bob(site: Site, request: Request[Any]) -> Any:
    """The answer to a member of the project `bob`, once its work is done."""
    answer = await site.service.ask(BOB, request)
    await site.settle()
    return answer


async def add_network(site: Site, name: str, project: str, tag: int, **wanted: Any) -> None:
    """A VLAN with a subnet of the same name."""
    await site.do(networks.CreateNetwork(name, project, NewNetwork(vlan=tag, **wanted), NewSubnet(f"10.{tag}.0.0/24")))
    await site.controller.refresher.poll()


async def add_template(site: Site, name: str) -> str:
    """A template of the operator's own in the first pool; its uuid."""
    [blank] = [vm for vm in site.sim.rows("VM") if vm["name_label"] == "Other install media"]
    made = site.xe[0]("VM.clone", blank.ref, name)
    await site.tools.pools.poll("p1", fresh=True)
    return site.xe[0]("VM.get_uuid", made)


async def furnish(site: Site, project: str, tag: int) -> None:
    """One object of each kind, called PROJECT-KIND."""
    name = {kind: f"{project}-{kind}" for kind in (*KINDS, "snapshot")}
    await site.do(
        networks.CreateNetwork(name["network"], project, NewNetwork(vlan=tag, protection=Protection.SECURITY_GROUPS))
    )
    await site.controller.refresher.poll()
    with site.engine.begin() as connection:  # the service creates none without libvirt hosts
        store.add(connection, QosPolicyRecord(str(uuid.UUID(int=tag << 100)), name["qos-policy"], project))
    listener = NewListener(80, new_pool=NewPool(members=(NewMember(server=name["server"]),)))
    for request in (
        networks.CreateSubnet(name["subnet"], project, name["network"], NewSubnet(f"10.{tag}.0.0/24")),
        networks.CreateSubnetPool(name["subnet-pool"], project, PoolSettings(("10.99.0.0/16",))),
        ports.CreatePort(name["port"], project, name["network"]),
        groups.CreateSecurityGroup(name["security-group"], project),
        groups.AddRule(name["security-group"], project, NewRule(ports=(22, 22))),
        CreateGroup(name["group"], project, "soft-affinity"),
        guests.CreateKeyPair(name["keypair"], project, generate(project)[0].line),
        volumes.CreateVolume(name["volume"], project, MIB, "z1"),
        volumes.SnapshotVolume(name["volume"], project, name["snapshot"]),
        CreateServer(NewServer(name["server"], project, "small", "debian", zone="z1", network=name["network"])),
        images.CaptureImage(name["image"], project, name["server"], "raw"),
        backups.CreateBackup(name["backup"], project, name["server"]),
        backups.CreateSchedule(name["backup-schedule"], project, ScheduleSettings(tags=("none",))),
        routers.CreateRouter(name["router"], project, "public", "small", "debian", zone="z1"),
        routers.CreateFloatingIp("", project, "public"),
        balancers.CreateBalancer(name["load-balancer"], project, Vip(name["subnet"]), (listener,)),
    ):
        await site.ask(request)
        await site.settle()
    for sample in samples():
        await sample.add(site.ask, site.tools.database, name[sample.kind], project)


def record_of(site: Site, project: str, kind: str) -> Any:
    """The one that `furnish` has made."""
    assert site.records(KINDS[kind]), f"add a sample of a {kind} to tests/support/resources"
    [found] = site.records(
        KINDS[kind], project=project, **({} if kind == "floating-ip" else {"name": f"{project}-{kind}"})
    )
    return found


async def names_of_ann(site: Site) -> dict[str, list[str]]:
    """By kind, all that her objects are called, here and in the pools."""
    await site.do(SnapshotServer("ann-server", "ann", "ann-state"))
    records = {kind: [record_of(site, "ann", kind)] for kind in KINDS}
    records["snapshot"] = [each for each in site.records(SnapshotRecord) if each.name.startswith("ann")]
    found = {kind: [n for one in each for n in (one.id, one.id[:8], one.name)] for kind, each in records.items()}
    found["rule"] = [each.id for each in site.records(RuleRecord, group_id=records["security-group"][0].id)]
    found["forwarding"] = [str(uuid.UUID(int=22))]
    with site.engine.begin() as connection:  # the service creates none without libvirt hosts
        ends = (records["floating-ip"][0].id, records["port"][0].id)
        store.add(connection, PortForwardingRecord(found["forwarding"][0], "ann", *ends, "tcp", 22, 22, 22, 22))
    for kind, part in (("listener", ListenerRecord), ("member-pool", MemberPoolRecord), ("member", MemberRecord)):
        [one] = site.records(part, balancer_id=records["load-balancer"][0].id)
        found[kind] = [one.id, one.id[:8]]
    found["template"] = ["ann-template", await add_template(site, "ann-template"), *found["image"]]
    await site.ask(images.SetTemplate("ann-template", add=("ann",)))
    found["server"].append(site.vm("ann-server")["uuid"])
    found["volume"] += [site.vdi("ann-volume")["uuid"], records["server"][0].disk_id]
    found["snapshot"] += [each.disk_uuid for each in records["snapshot"] if each.disk_uuid]
    in_pool = [row for row in site.sim.rows("network") if row["name_label"].startswith(("ann", ETH0))]
    assert len(in_pool) == 2
    found["network"] += [row[key] for row in in_pool for key in ("uuid", "name_label", "bridge")]
    ids = [one.id for each in records.values() for one in each]
    return found | {"project": ["ann"], "id": [*ids, *found["rule"], records["server"][0].disk_id]}


async def own_objects(site: Site) -> dict[Any, Any]:
    """What `build` fills bob's requests with, after `furnish`."""
    await site.ask(routers.UpdateRouter("bob-router", "bob", gateway=Gateway()))
    await site.settle()
    await site.do(volumes.CreateVolume("bob-spare", "bob", MIB, "z1"))
    own: dict[Any, Any] = {each: record_of(site, "bob", each).id for each in KINDS}
    own |= {"project": "bob", "snapshot": "bob-snapshot", "flavor": "small", "format": "raw", "cidr": "10.99.0.0/24"}
    return own | {int: MIB, float: 1.0, PowerAction: PowerAction.RESET}


def is_looked_up(request: type[Request[Any]], path: tuple[str, ...], kind: str) -> bool:
    """Whether a test can get the request as far as that field."""
    if request in (PlanImport, UploadImport):  # they share the code of BeginImport
        return kind == "project"
    return request is not PreviewServer or path[1] not in NOT_PREVIEWED


def tables(site: Site) -> dict[str, list[Any]]:
    """All rows."""
    with site.engine.begin() as connection:
        return {table.name: connection.execute(select(table)).all() for table in METADATA.sorted_tables}


async def outcome(
    site: Site, own: dict[Any, Any], kind: type[Request[Any]], path: tuple[str, ...], name: str
) -> tuple[Any, str]:
    """The kind and message of the refusal, with the name left out; None and the answer if there is one."""
    filled = FILLED.get(kind.__name__, {}) | FILLED.get(".".join((kind.__name__, *path)), {})
    given = {tuple(field.split(".")): value for field, value in filled.items()}
    try:
        return None, repr(await site.service.ask(BOB, build(kind, given | {path: name}, own)))
    except ServiceError as error:
        return error.kind, str(error).replace(name, "NAME")


async def test_no_field_of_any_request_reaches_another_project(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """The refusal is about that field and is the one for a name that nothing has; a list is empty; nothing changes."""
    allow_balancers(monkeypatch)
    allow_databases(monkeypatch)
    monkeypatch.setattr(servers, "hosts_without_hardware", lambda *_: {})  # or no request gets as far as its drivers CD
    await add_network(site, "public", "admin", 9, external=True)
    await furnish(site, "ann", 1)
    await furnish(site, "bob", 2)
    own, foreign = await own_objects(site), await names_of_ann(site)
    await site.controller.refresher.poll()
    before, wrong, tried = tables(site), [], 0
    for request in REQUESTS:
        if (noun := request.action.partition(".")[0]) in OPERATORS:
            assert request.action in OPEN_LISTS or not may(BOB, request.action, Resource(noun, "any"))
            continue
        for path, kind in references_of(request):
            if not is_looked_up(request, path, kind):
                continue
            usual = (
                None
                if kind == "id" and request not in (ExplainPlacement, images.RegisterImage)
                else await outcome(site, own, request, path, NOTHING)
            )
            for name in foreign[kind]:
                found, tried = await outcome(site, own, request, path, name), tried + 1
                if usual is None:
                    right = found == (ErrorKind.CONFLICT, "the id NAME is in use; send the request with a new one")
                elif found[0] is ErrorKind.FORBIDDEN:
                    right = usual[0] is ErrorKind.FORBIDDEN
                else:
                    right = found == usual and (found == (None, "()") or (found[0] is not None and "NAME" in found[1]))
                if not right:
                    wrong.append(f"{request.__name__}.{'.'.join(path)} = {name}: {found}, but usually {usual}"[:400])
                    break
    assert not wrong, "\n".join(wrong)
    assert tables(site) == before
    assert tried > 900

    for kind in KINDS:  # a list may leave the project out, and its handler must then filter it
        [request] = [each for each in REQUESTS if each.action == f"{kind}.list"]
        assert record_of(site, "ann", kind).id not in repr(await site.service.ask(BOB, request())), request

    shows = [each for each in REQUESTS if each.action.endswith((".show", "-show"))]
    for request in (each for each in shows if not issubclass(each, InProject)):
        kind = request.action.partition(".")[0]
        for name in foreign[kind] if kind in KINDS else ():  # these may leave the project out
            with pytest.raises(ServiceError, match="there is no"):
                await site.service.ask(BOB, request(name))


async def test_a_name_does_not_catch_an_id(site: Site) -> None:
    """A network that is called like the id of a shared one takes nobody's NICs, and breaks nobody's lists."""
    await add_network(site, "lan", "admin", 1, shared=True)
    [lan] = site.records(NetworkRecord)
    await site.server("web", network="lan")
    await as_bob(site, networks.CreateProjectNetwork(lan.id, "bob"))
    await as_bob(site, CreateServer(NewServer("web", "bob", "small", "debian", network=lan.id)))
    assert [port.network_id for port in site.records(PortRecord)] == [lan.id] * 2
    assert [each.status.cards[0].network for each in await site.ask(ListServers())] == ["lan"] * 2


async def test_an_id_stays_taken_while_anything_has_it(site: Site) -> None:
    """A disk whose record was lost, and a deleted volume that has backups; but a request without room may be repeated."""
    await site.volume("lost")
    await site.volume("deleted")
    await site.backup("kept", volume="deleted")
    ids = [each.id for each in site.records(VolumeRecord)]
    await site.do(volumes.DeleteVolume("deleted", "demo"))
    with site.engine.begin() as connection:
        connection.execute(store.TABLES[VolumeRecord].delete())
        connection.execute(store.TABLES[TaskRecord].delete())
        connection.execute(METADATA.tables["claim_spans"].delete())
    await site.tools.pools.poll("p1", fresh=True)
    for taken in ids:
        with pytest.raises(ServiceError, match="is in use"):
            await as_bob(site, volumes.CreateVolume("mine", "bob", MIB, id=taken))
    with pytest.raises(ServiceError) as refused:
        await as_bob(site, volumes.CreateVolume("mine", "bob", 2000 << 30, type="none", id=NOTHING))
    assert refused.value.kind is ErrorKind.CAPACITY
    again = volumes.CreateVolume("mine", "bob", MIB, id=NOTHING)
    assert (await as_bob(site, again)).task_id == (await as_bob(site, again)).task_id


def networks_of(site: Site, name: str) -> list[str]:
    """What the pool calls the networks of a VM's NICs."""
    names = {row.ref: row["name_label"] for row in site.rows("network")}
    return [names[vif["network"]] for vif in site.rows("VIF") if vif["VM"] == site.vm(name).ref]


@pytest.mark.parametrize("default", DefaultNetwork)
async def test_a_server_that_names_no_network(site: Site, default: DefaultNetwork) -> None:
    """A member's gets a network that was offered to the project, or none. The operator's gets what its request states."""

    async def nics(name: str, caller: Caller = BOB) -> list[str]:
        wanted = NewServer(name, "bob", "small", "debian", stopped=True, default_network=default)
        await site.service.ask(caller, CreateServer(wanted))
        await site.settle()
        return networks_of(site, name)

    root = Caller("root", admin=True)
    await add_network(site, "foreign", "ann", 1)
    assert (await nics("alone"), await nics("root", root)) == ([], [ETH0])
    await add_network(site, "shared", "admin", 2, shared=True)
    assert await nics("on-shared") == ["shared (VLAN 2)"]
    await add_network(site, "own", "bob", 3)
    assert await nics("on-own") == ["own (VLAN 3)"]
    assert await nics("root2", root) == [ETH0 if default is DefaultNetwork.POOL else "own (VLAN 3)"]
    await add_network(site, "second", "bob", 4)
    with pytest.raises(ServiceError, match="several networks are possible; name one: own, second"):
        await nics("undecided")


async def test_new_nics_are_in_the_default_group_unless_told_otherwise(site: Site) -> None:
    """At creation, when an added NIC asks for it, and when a restore names another network. A clone has its source's."""
    await add_network(site, "dmz", "demo", 1, protection=Protection.SECURITY_GROUPS)
    await site.server("usual", network="dmz")
    await site.server("closed", network="dmz", no_security_group=True)
    await site.server("plain", stopped=True)
    await site.backup("night", server="plain")
    await site.do(backups.RestoreNewServer("night", "demo", "restored", network="dmz"))
    await site.do(networks.AddCard("plain", "demo", NewNic("dmz", default_group=True)))
    for name in ("usual", "closed"):
        await site.do(CloneServer(name, "demo", NewClone(f"{name}-2")))
    [default] = site.records(SecurityGroupRecord)
    names = {each.id: each.name for each in site.records(ServerRecord)}
    found = {names[port.server_id]: port.group_ids for port in site.records(PortRecord)}
    assert found == {
        "closed": (),
        "closed-2": (),
        **dict.fromkeys(("usual", "usual-2", "restored", "plain"), (default.id,)),
    }
    both = NewServer(
        "both", "demo", "small", "debian", network="dmz", security_groups=["default"], no_security_group=True
    )
    assert "not both" in await site.refused(CreateServer(both))


async def test_a_restore_gives_a_member_no_network_of_the_pool(site: Site) -> None:
    """The operator's restore keeps such a NIC, but cannot bypass a managed network by its name in the pool either."""
    await add_network(site, "private", "ann", 1)
    await site.do(CreateServer(NewServer("web", "bob", "small", "debian", zone="z1")))
    await site.do(backups.CreateBackup("night", "bob", "web"))
    work = await as_bob(site, backups.RestoreNewServer("night", "bob", "by-bob"))
    await site.do(backups.RestoreNewServer("night", "bob", "by-root"))
    assert (networks_of(site, "by-bob"), networks_of(site, "by-root")) == ([], [ETH0])
    assert "not offered to project bob" in str(site.records(TaskRecord, id=work.task_id)[0].data)
    await as_bob(site, CloneServer("web", "bob", NewClone("clone")))
    assert networks_of(site, "clone") == []
    bypass = backups.RestoreNewServer("night", "bob", "third", network="private (VLAN 1)")
    assert "is managed by Ringstead" in await site.refused(bypass)
    await site.ask(LockServer("web", "bob"))
    with pytest.raises(ServiceError, match="is locked"):
        await as_bob(site, backups.RestoreIntoServer("night", "bob", "web"))


async def test_a_members_clone_does_not_inherit_an_exemption_from_port_security(site: Site) -> None:
    """On another project's network, only the operator can grant one."""
    await add_network(site, "common", "ann", 1, protection=Protection.SECURITY_GROUPS, shared=True)
    await site.do(CreateServer(NewServer("web", "bob", "small", "debian", zone="z1", network="common")))
    [port] = site.records(PortRecord)
    with site.engine.begin() as connection:
        store.change(connection, PortRecord, port.id, port_security=False, group_ids=())
    work = await as_bob(site, CloneServer("web", "bob", NewClone("by-bob")))
    assert [each.server_id for each in site.records(PortRecord, port_security=True)] == [work.server.record.id]


async def test_templates_are_private_until_they_are_offered(site: Site) -> None:
    """Blank ones are public until they are made private. An offer ends with its project."""

    async def offered() -> set[str]:
        return {each.name for each in await as_bob(site, images.ListTemplates())} & {"golden", "Other install media"}

    await add_template(site, "golden")
    create = CreateServer(NewServer("web", "bob", "small", template="golden"))
    assert await offered() == {"Other install media"}
    with pytest.raises(ServiceError, match="no template 'golden' for project bob"):
        await as_bob(site, create)
    shown = await site.ask(images.SetTemplate("golden", add=("bob", "ann")))
    assert shown == TemplateDetails("golden", Visibility.PRIVATE, ("ann", "bob"), ("p1",))
    await site.ask(images.SetTemplate("Other install media", Visibility.PRIVATE))
    assert await offered() == {"golden"}
    assert TemplateDetails("golden", Visibility.PRIVATE) in await as_bob(site, images.ListTemplates("bob"))
    await as_bob(site, create)
    await site.do(DeleteServer("web", "bob"))
    await site.ask(projects.ClearProject("bob"))
    assert await offered() == set()
    await site.ask(images.SetTemplate("golden", Visibility.PUBLIC))
    assert await offered() == {"golden"}
    assert "no pool has" in await site.refused(images.SetTemplate("silver", Visibility.PUBLIC))


async def test_members_get_no_address_outside_the_range_of_anothers_network(site: Site) -> None:
    """In no request that takes a fixed address. The operator does, and so do members on their own network."""
    subnet = NewSubnet("10.1.0.0/24", range_start="10.1.0.100", range_end="10.1.0.199")
    await site.do(networks.CreateNetwork("lan", "admin", NewNetwork(vlan=1, shared=True, external=True), subnet))
    await as_bob(site, networks.CreateProjectNetwork("own", "bob", subnet))
    await as_bob(site, ports.CreatePort("mine", "bob", "own", (WantedAddress(address="10.1.0.5"),)))
    await as_bob(site, ports.CreatePort("inside", "bob", "lan", (WantedAddress(address="10.1.0.199"),)))
    await as_bob(site, routers.CreateRouter("edge", "bob", "", "small", "debian"))
    await as_bob(site, CreateServer(NewServer("web", "bob", "small", "debian", no_network=True)))
    nic, address = NewNic("lan", ("10.1.0.5",)), WantedAddress(address="10.1.0.5")
    for request in (
        CreateServer(NewServer("new", "bob", "small", "debian", cards=(nic,))),
        networks.AddCard("web", "bob", nic),
        ports.CreatePort("new", "bob", "lan", (address,)),
        ports.UpdatePort("inside", "bob", addresses=(address,)),
        routers.CreateRouter("new", "bob", "lan", "small", "debian", address="10.1.0.5"),
        routers.UpdateRouter("edge", "bob", gateway=Gateway("lan", address)),
        routers.CreateFloatingIp("10.1.0.5", "bob", "lan"),
    ):
        with pytest.raises(ServiceError, match=r"choose one from 10\.1\.0\.100 to 10\.1\.0\.199"):
            await as_bob(site, request)
    await site.do(networks.AddCard("web", "bob", nic))


@pytest.mark.parametrize("fault", ["none", "lost answer", "gives up"])
async def test_a_revert_brings_back_no_nic_that_was_removed(
    site: Site, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    """Neither one on the pool's own network nor a managed one. A NIC that another tool adds later stays."""
    pool = site.tools.pools.hypervisor("p1")
    revert = pool.revert_server

    async def away(*_: object) -> None:
        raise Unreachable("the pool does not answer")

    async def revert_without_answer(*arguments: str) -> None:
        monkeypatch.undo()
        await revert(*arguments)
        await away()

    await add_network(site, "lan", "admin", 1, shared=True)
    await site.server("web", stopped=True)
    await site.do(networks.AddCard("web", "demo", NewNic("lan")))
    await site.do(SnapshotServer("web", "demo", "before"))
    for network in (ETH0, "lan"):
        await site.do(networks.RemoveCard("web", "demo", network))
    if fault == "lost answer":
        monkeypatch.setattr(pool, "revert_server", revert_without_answer)
    elif fault == "gives up":
        monkeypatch.setattr(networking_of(pool), "set_cards", away)
    await site.attempt(RevertServer("web", "demo", "before"))
    monkeypatch.undo()
    assert len(networks_of(site, "web")) == (2 if fault == "gives up" else 0)
    [lan] = [row.ref for row in site.sim.rows("network") if row["name_label"] == "lan (VLAN 1)"]
    nic = {"device": "5", "network": lan, "VM": site.vm("web").ref, "MAC": "02:11:22:33:44:55", "MTU": 1500}
    site.xe[0]("VIF.create", nic | {"other_config": {}, "qos_algorithm_type": "", "qos_algorithm_params": {}})
    await site.do(SwitchServer("web", "demo", PowerAction.START))
    assert [vif["MAC"] for vif in site.rows("VIF") if vif["VM"] == site.vm("web").ref] == [nic["MAC"]]


async def test_members_cannot_change_what_other_projects_rely_on(site: Site) -> None:
    """Not the name of a public image, and not the addresses that their router sends from."""
    await as_bob(site, CreateServer(NewServer("web", "bob", "small", "debian")))
    await as_bob(site, images.CaptureImage("mine", "bob", "web", "raw"))
    await site.ask(UpdateImage("mine", "bob", lambda now: replace(now, visibility=Visibility.PUBLIC)))
    with pytest.raises(ServiceError, match="only administrators may rename a public image"):
        await as_bob(site, UpdateImage("mine", "bob", lambda now: replace(now, name="router")))
    await site.do(networks.CreateProjectNetwork("public", "admin", NewSubnet("203.0.113.0/24"), external=True))
    await as_bob(site, routers.CreateRouter("edge", "bob", "public", "small", "mine"))
    assert [(vif["locking_mode"], *vif["ipv4_allowed"]) for vif in site.rows("VIF")] == [("locked", "203.0.113.2")]


async def test_a_repeated_request_gets_its_first_answer(site: Site) -> None:
    """Also when its default network has become ambiguous since."""
    request = CreateServer(NewServer("web", "bob", "small", "debian", id=NOTHING))
    first = await as_bob(site, request)
    await add_network(site, "one", "bob", 1)
    await add_network(site, "two", "bob", 2)
    assert (await as_bob(site, request)).task_id == first.task_id


async def test_a_members_network_is_not_the_pools_network_of_its_name(site: Site) -> None:
    """A pool that was away when the VLAN was made may have one. Only the operator can say that they are the same."""
    theirs = site.xe[1]("network.create", {"name_label": "dmz (VLAN 100)", "MTU": 1500, "other_config": {}})
    for pif in site.sim.rows("PIF", 1):
        if pif["device"] == "eth0":
            site.xe[1]("VLAN.create", pif.ref, 55, theirs)
    site.tools.pools.links["p2"].problem = "it does not answer"
    await as_bob(site, networks.CreateProjectNetwork("dmz", "bob", protected=False))
    await site.controller.refresher.poll(fresh=True)
    create = CreateServer(NewServer("web", "bob", "small", "debian", zone="z2"))
    with pytest.raises(ServiceError, match="pool p2 has another network with the name of dmz"):
        await as_bob(site, create)
    await site.ask(SetPool("p2", {"dmz (VLAN 100)": site.xe[1]("network.get_uuid", theirs)}))
    await as_bob(site, create)
    assert [vif["network"] for vif in site.rows("VIF")] == [theirs]


async def test_a_member_cannot_ask_which_servers_a_host_has(site: Site) -> None:
    """The answer would tell where the member's servers run."""
    assert await as_bob(site, ListServerStats("bob")) == ()
    with pytest.raises(ServiceError, match="list the servers of a host"):
        await as_bob(site, ListServerStats("bob", host=NOTHING))
