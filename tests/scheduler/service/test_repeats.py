"""Every request that creates a record takes a chosen id, and can be repeated."""

from __future__ import annotations

import inspect
import re
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import fields, replace
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
import trio
from sqlalchemy import select

from scheduler.drivers.network_plan import Cluster
from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot.keys import generate
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.lifecycle.clones.request import NewClone
from scheduler.lifecycle.servers import hardware_choice, import_operations
from scheduler.lifecycle.servers.import_operations import NewImport
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.networks.addresses import mac_of_port
from scheduler.networks.balancers.wanted import ListenerSettings, NewListener, NewMember, NewPool, Vip
from scheduler.networks.operations.plan_source import RecordedPlan
from scheduler.networks.operations.port_forwarding import Forwarding
from scheduler.networks.operations.subnet_pools import PoolSettings
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.networks.rules import NewRule
from scheduler.records import store
from scheduler.records.network.networks import Direction, SecurityGroupRecord
from scheduler.records.quotas.quota_table import COUNTED
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import GroupRecord, HostRecord, ServerRecord
from scheduler.requests.qos_policies import Limit
from scheduler.server_import.machine import Disk, Machine
from scheduler.service.network import routers
from scheduler.service.service import Caller, CloudService, handlers
from scheduler.tasks import tasks
from scheduler.transactions import references
from tests.scheduler.records.conftest import engine as engine
from tests.scheduler.service.test_service import REQUESTS, sample
from tests.scheduler.site import MIB, running_site
from tests.support.balancers import certificate_pem
from tests.support.databases import OPERATOR, database_cloud
from tests.support.model_hosts import model_cloud, model_hosts
from tests.support.resources import samples

R = SimpleNamespace(**{each.__name__: each for each in REQUESTS})
WITHOUT_ID = {
    "AddImageMember": "a member is known by its project",
    "AddRouterPort": "the port exists",
    "AddStorage": "the hosts give storage its id, or find one on it",
    "CreateConsoleToken": "the id is the hash of a secret",
    "DeployMachine": "the new id is that of the config drive's instance",
    **dict.fromkeys(("AddDatabaseUsers", "AddLogicalDatabases"), "the guest keeps them, by their names"),
    **dict.fromkeys(("AdoptServer", "AdoptVm", "AdoptVolume"), "the VM or disk exists, and may bring its id"),
    **dict.fromkeys(("ExercisePool", "PreviewVolume", "RevertVolume"), "the new id is for scratch use"),
}


def creates(kind: type) -> bool:
    """Whether the request's verb, or else the code of its handler, says that it creates a record."""
    verbs = "Create|Add|Adopt|Allocate|BackUp|Capture|Clone|Queue|Register|RestoreNew|Snapshot"
    source = inspect.getsource(handlers()[kind])
    return bool(re.match(f"({verbs})[A-Z]", kind.__name__) or re.search(r"new_id\b|add_record|@repeatable", source))


def on_hosts() -> Iterator[Any]:
    """Requests for libvirt hosts. Each may use what those before it have created."""
    yield R.AddPool("hosts", "libvirt://cluster")
    yield R.CreateNetwork("public", "demo", NewNetwork(external=True), NewSubnet("203.0.113.0/24"))
    yield R.CreateProjectNetwork("lan", "demo")
    yield R.CreateSubnet("lan", "demo", "lan", NewSubnet("10.0.0.0/24"))
    yield R.CreateSubnetPool("blocks", "demo", PoolSettings(("10.99.0.0/16",)))
    yield R.CreatePort("port", "demo", "lan")
    yield R.CreateSecurityGroup("web", "demo", any_name=True)
    yield R.AddRule("web", "demo", NewRule(ports=(1, 1)))
    yield R.AddRules("web", "demo", (NewRule(ports=(2, 2)),))
    yield R.CreateRouter("edge", "demo", "public", "", "")
    yield R.AddRouterSubnet("edge", "demo", "lan")
    yield R.CreateFloatingIp("203.0.113.9", "demo", "public")
    yield R.AddPortForwarding("203.0.113.9", "demo", Forwarding(external=(22, 22), port="port"))
    yield R.CreateQosPolicy("slow", "demo")
    yield R.AddBandwidthLimit("slow", "demo", Limit(Direction.EGRESS, 1000))
    yield R.CreateCertificate("www", "demo", certificate_pem())
    yield R.CreateBalancer("front", "demo", Vip("lan"))
    yield R.AddListener("front", "demo", NewListener(80))
    yield R.AddMemberPool("front", "demo", NewPool(), "80")
    yield R.AddMonitor("front", "demo", replaces=True)
    yield R.AddMembers("front", "demo", (NewMember("10.0.0.50"),))
    yield R.CreateNetworks("demo", allocated=(R.CreateProjectNetwork("more", "demo"),))
    yield R.CreateSubnets("demo", (R.CreateSubnet("more", "demo", "more", NewSubnet("10.1.0.0/24")),))
    yield R.CreatePorts("demo", (R.CreatePort("", "demo", "more"),))
    yield R.CreateSecurityGroups("demo", (R.CreateSecurityGroup("more", "demo"),))
    yield R.AddRulesToGroups("demo", (R.AddRules("more", "demo", (NewRule(ports=(3, 3)),)),))


def on_pools() -> Iterator[Any]:
    """The same for XCP-ng pools."""
    yield R.CreateFlavor("tiny", 256, 1, MIB, exist_ok=True)
    yield R.RegisterImage("other", "raw", MIB, MIB, "debian", "md5")
    yield R.QueueImage("queued", "demo", exist_ok=True)
    yield R.CreateChassis({}, exist_ok=True)
    yield R.CreateMachineEntry({"name": "m1"}, exist_ok=True)
    yield R.CreateMachinePort("m1", "52:54:00:00:00:01", exist_ok=True)
    yield R.CreateKeyPair("key", "demo", generate("demo")[0].line)
    yield R.SetVolumeType("fast", tags=("ssd",))
    yield R.CreateNetwork("lan", "demo", NewNetwork(vlan=7), NewSubnet("10.0.0.0/24"))
    yield R.CreateServer(NewServer("web", "demo", "small", "debian", stopped=True))
    yield R.AddCard("web", "demo", NewNic("lan"))
    yield R.SnapshotServer("web", "demo", "before")
    yield R.CloneServer("web", "demo", NewClone("twin"))
    yield R.CaptureImage("golden", "demo", "web", "raw")
    yield R.CaptureImage("common", "demo", "web", "raw", public=True)
    yield R.CreateBackup("night", "demo", "web")
    yield R.RestoreNewServer("night", "demo", "restored")
    yield R.RestoreNewVolume("night", "demo", "restored")
    yield R.CreateVolume("data", "demo", MIB)
    yield R.SnapshotVolume("data", "demo", "before")
    yield R.BackUpVolume("data", "demo")
    yield R.UploadVolume("data", "demo", "uploaded")
    yield R.CreateSchedule("daily", "demo", ScheduleSettings(tags=("none",)))
    yield R.CreateRouter("edge", "demo", "", "small", "debian")
    yield R.AddRouterSubnet("edge", "demo", "lan")
    yield R.BeginImport(
        NewImport("old", "demo"), Machine("old", "ova", 1, 256, "bios", (Disk("a", "a", MIB, "virtio"),))
    )


def for_databases() -> Iterator[Any]:
    """The same for a cloud with a database image."""
    yield R.CreateDatabaseConfiguration("tuned", "demo")
    yield R.CreateDatabase("shop", "demo", "small", 1 << 30, "app")
    yield R.CreateDatabaseBackup("night", "demo", "shop")
    yield R.CreateDatabase("shop-before", "demo", backup="night")


def with_id(request: Any, chosen: str) -> Any:
    """The request with this id, wherever it takes one."""
    names = {each.name for each in fields(request)}
    if names & {"id", "ids"}:
        return replace(request, **({"id": chosen} if "id" in names else {"ids": (chosen,)}))
    assert names & {"wanted", "allocated"}, f"{type(request).__name__} needs the field `id`"
    inner = getattr(request, name := "wanted" if "wanted" in names else "allocated")
    return replace(
        request, **{name: (with_id(inner[0], chosen),) if isinstance(inner, tuple) else with_id(inner, chosen)}
    )


async def rows(cloud: Any) -> list[Any]:
    return await cloud.controller.read(
        lambda c: [row for each in store.TABLES.values() for row in c.execute(select(each))]
    )


async def refusal(cloud: Any, request: Any) -> tuple[ErrorKind, str]:
    with pytest.raises(ServiceError) as raised:
        await cloud.ask(request)
    return raised.value.kind, str(raised.value)


async def check_repeats(cloud: Any, request: Any, settle: Any) -> None:
    """Send it twice at once, and again at full quota. Then send it with ids that it may not have."""
    chosen, answers = str(uuid.uuid4()), []

    async def send() -> None:
        answers.append(await cloud.ask(with_id(request, chosen)))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        nursery.start_soon(send)
    await settle()
    await cloud.controller.refresher.poll()
    foreign = (await cloud.ask(R.CreateGroup(chosen[:8], "other"))).id
    await cloud.ask(R.SetNetworkQuota("demo", dict.fromkeys(COUNTED, 0)))
    before = await rows(cloud)
    assert chosen in {row.id for row in before}, request
    await send()
    assert len({(type(each), getattr(each, "task_id", 0) or chosen in repr(each)) for each in answers}) == 1, answers
    assert (await refusal(cloud, with_id(request, "no id")))[0] is ErrorKind.INVALID, request
    if not isinstance(request, R.CreateFlavor):  # flavors have ids of any form, apart from all others
        assert await refusal(cloud, with_id(request, foreign)) == in_use(foreign), request
    assert await rows(cloud) == before, request
    await cloud.ask(R.SetNetworkQuota("demo", dict.fromkeys(COUNTED, -1)))


def in_use(chosen: str) -> tuple[ErrorKind, str]:
    return ErrorKind.CONFLICT, f"the id {chosen} is in use; send the request with a new one"


@pytest.fixture
async def cloud(tmp_path, monkeypatch):
    """Model hosts, which never start a router."""
    monkeypatch.setattr(routers, "START_S_MAX", 0)
    with model_hosts(1) as hosts:
        async with model_cloud(hosts, tmp_path) as made:
            yield made


@pytest.mark.medium
async def test_every_other_create_request_repeats(cloud):
    """A new one is tried here with its `SAMPLE` or made-up values; if it needs more, list it in `on_hosts` or `on_pools`."""
    sampled = {
        type(request): request for request in (each.create("sample", "demo") for each in samples() if each.create)
    }
    listed = {*map(type, on_hosts()), *map(type, on_pools()), *map(type, for_databases())}
    for kind in REQUESTS:
        if kind not in listed and kind.__name__ not in WITHOUT_ID and creates(kind):
            request = sampled.get(kind) or sample(kind)
            await check_repeats(
                cloud, replace(request, project="demo") if request.resource.project else request, cloud.idle
            )


@pytest.mark.slow
async def test_requests_for_hosts_repeat(cloud):
    """Networks, load balancers, their parts and batches are created once."""
    await cloud.ask(R.RemovePool("hosts"))
    for request in on_hosts():
        await check_repeats(cloud, request, cloud.idle)


@pytest.mark.slow
async def test_requests_for_databases_repeat(autojump_clock):
    """An instance, a restored one, a backup and a configuration are created once."""
    async with database_cloud() as cloud:
        operator = SimpleNamespace(ask=partial(cloud.ask, caller=OPERATOR), controller=cloud.controller)
        for request in for_databases():
            await check_repeats(operator, request, partial(trio.sleep, 20))


@pytest.mark.slow
async def test_requests_for_pools_repeat(tmp_path, monkeypatch):
    """A repeat gets the task of the first request, while that runs and afterwards."""
    async with running_site(tmp_path) as site:
        hosts = frozenset(each.id for each in site.records(HostRecord))
        monkeypatch.setattr(import_operations, "importing_hosts", lambda _: hosts)  # simulated hosts have no QEMU
        monkeypatch.setattr(hardware_choice, "why_unfit", lambda *_, **__: "")
        for request in on_pools():
            await check_repeats(site, request, site.settle)
        other_file = replace(request, machine=replace(request.machine, fingerprint="other"))
        for server in site.records(ServerRecord):
            assert await refusal(site, with_id(other_file, server.id)) == in_use(server.id), "it is not this import"
        old = R.CreateSchedule("old", "demo", ScheduleSettings(volumes=("data",)), id=str(uuid.uuid4()))
        await site.ask(old)
        await site.settle()
        await site.ask(R.DeleteSchedule("old", "demo"))
        assert await refusal(site, replace(old, project="other")) == in_use(old.id), "it would expire the backups"


@pytest.mark.slow
async def test_a_repeat_needs_the_rights_and_a_resource_that_stays(tmp_path):
    """A member gets no public capture, and nobody gets what is being deleted."""
    async with running_site(tmp_path) as site:
        await site.attempt(R.CreateServer(NewServer("web", "demo", "small", "debian", stopped=True)))
        await site.attempt(capture := R.CaptureImage("all", "demo", "web", "raw", public=True, id=str(uuid.uuid4())))
        members = CloudService(*site.service._parts[:4], lambda caller, _, resource: resource.project == caller.project)
        with pytest.raises(ServiceError, match="may not"):
            await members.ask(Caller("ann", "demo"), capture)
        await site.attempt(R.CreateVolume("data", "demo", MIB))
        network, snapshot, backup = (str(uuid.uuid4()) for _ in range(3))
        for create, delete in (
            (R.CreateNetwork("lan", "demo", NewNetwork(vlan=7), id=network), R.DeleteNetwork("lan", "demo")),
            (R.SnapshotServer("web", "demo", "old", id=snapshot), R.DeleteServerSnapshot("web", "demo", "old")),
            (R.BackUpVolume("data", "demo", id=backup), R.DeleteBackup(backup, "demo")),
        ):
            await site.ask(create)
            await site.settle()
            with patch.object(tasks, "take", return_value=None):  # the deletion's task stays open
                await site.ask(delete)
                assert await refusal(site, create) == in_use(create.id)


@pytest.mark.medium
async def test_a_chosen_id_captures_nothing(cloud):
    """It takes neither another project's default group, name or short rule id, nor a MAC address."""
    default, name, port = str(uuid.uuid5(uuid.NAMESPACE_OID, "group/ann")), str(uuid.uuid4()), str(uuid.uuid4())
    await cloud.ask(R.CreateSecurityGroup("mine", "bob", id=default))
    await cloud.ask(R.CreateProjectNetwork(name, "ann", NewSubnet("10.0.0.0/24")))
    made = await cloud.ask(R.CreatePort("", "ann", name, security_groups=("default",), id=port))
    assert default not in made.group_ids
    assert made.mac != mac_of_port(port)
    assert await refusal(cloud, R.CreateProjectNetwork("lan", "bob", id=name)) == in_use(name)
    rule = (await cloud.ask(R.AddRule("default", "ann", NewRule()))).record.id
    await cloud.ask(R.AddRule("mine", "bob", NewRule(), id=rule[:8] + name[8:]))
    await cloud.ask(R.RemoveRule("default", "ann", rule[:8]))


@pytest.mark.medium
async def test_a_reused_id_inherits_no_vni(cloud):
    """A host that was cut off may still have the deleted network's guests on it."""
    chosen = str(uuid.uuid4())
    old = await cloud.ask(R.CreateProjectNetwork("lan", "ann", id=chosen))
    await cloud.ask(R.DeleteNetwork("lan", "ann"))
    await cloud.idle()
    assert (await cloud.ask(R.CreateProjectNetwork("lan", "ann", id=chosen))).record.vni != old.record.vni


@pytest.mark.medium
async def test_a_reused_id_inherits_no_private_key(cloud):
    """A second controller may build no plan between a certificate's deletion and the next use of its id."""
    chosen, tools, served = str(uuid.uuid4()), cloud.controller.tools, set()
    source = RecordedPlan(tools.database, tools.pools.links["hosts"], Cluster(), PoolSecrets(bytes(32)))
    listener = NewListener(443, settings=ListenerSettings(certificate="www"))
    for project in ("ann", "bob"):
        await cloud.ask(R.CreateProjectNetwork("lan", project, NewSubnet("10.0.0.0/24")))
        await cloud.ask(R.CreateCertificate("www", project, certificate_pem(), id=chosen))
        made = await cloud.ask(R.CreateBalancer("front", project, Vip("lan"), (listener,)))
        served.update((await source.whole(())).plan.balancers[made.id].listeners[0].certificates)
        await cloud.ask(R.DeleteBalancer("front", project))
        await cloud.ask(R.DeleteCertificate("www", project))
    assert len(served) == 2


def test_one_of_concurrent_transactions_gets_an_id(engine):
    """They write to different tables, so only the lock on the id can decide."""
    chosen = str(uuid.uuid4())

    def add(record: Any) -> bool:
        with suppress(references.IdInUse), engine.begin() as connection:
            references.check_free(connection, type(record), chosen, record.project, ())
            store.add(connection, record)
            return True
        return False

    records = [GroupRecord(chosen, "a", "ann", "affinity"), SecurityGroupRecord(chosen, "b", "bob")]
    with ThreadPoolExecutor(8) as threads:
        assert sum(threads.map(add, records * 4)) == 1
