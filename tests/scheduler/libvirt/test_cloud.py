"""A controller and its front ends over real libvirt hosts: networks, adoption, the pool check, and a guest's consoles."""

from __future__ import annotations

import struct
import subprocess
import time
import uuid
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from trio_websocket import open_websocket_url

from scheduler.claims.sql import SqlClaims
from scheduler.drivers.checks import Status
from scheduler.errors import ServiceError
from scheduler.libvirt.controller.verbs.snapshots import Snapshots
from scheduler.lifecycle.controller import Controller, ControllerSettings
from scheduler.lifecycle.observed.repair import compare
from scheduler.networks.operations.subnets import NewNetwork
from scheduler.pools.chooser import RingChooser, TrackedClaims
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.disk_ids import cached_image
from scheduler.records.network.networks import Protection
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord, ServerState
from scheduler.requests import images, servers
from scheduler.requests.guests import CreateConsoleToken, ShowConsoleLog
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.pools import CheckPool, ExercisePool, WatchExercise
from scheduler.service.compute.consoles import open_console
from scheduler.service.service import CloudService
from scheduler.sql.database import Database
from scheduler.tasks import tasks
from scheduler.tasks.executor import ExecutorSettings
from scheduler.tasks.tools import Tools
from tests.ringstead.api.support import served_api
from tests.scheduler.libvirt.idle import MIB, domains_of, until
from tests.scheduler.lifecycle.world import Shelf
from tests.scheduler.served import ServedCloud
from tests.support.guest import IDLE_READY, READY, demo_image, idle_disk
from tests.support.hosts import BRIDGE, TestHosts, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, needs_hosts]

SERVERS = "/compute/v2.1/servers"
VERSION = {"OpenStack-API-Version": "compute 2.79"}


@pytest.fixture(scope="module")
def hosts():
    with TestHosts(2) as made:
        yield made


@asynccontextmanager
async def libvirt_cloud(hosts, folder, may):
    """With the flavor `small` and the image `debian`, which is the idle guest. Its servers are deleted afterwards."""
    engine, shelf = open_database(sqlite_url(folder / "controller.db"), one_connection=True), Shelf()
    with engine.begin() as connection:
        store.add(connection, PoolRecord("hosts", "hosts", "libvirt://cluster", "", "cluster-key", 0, 0, 0.0))

    def connect(*_):
        return hosts.pool()

    claims = SqlClaims(engine, time.time)
    chooser = RingChooser(claims, time.monotonic)
    database, tracked = Database(engine, in_threads=False), TrackedClaims(claims, chooser.apply)
    tools = Tools(database, tracked, Pools(connect), chooser, shelf, time.time, lambda: str(uuid.uuid4()))
    controller = Controller("one", tools, chooser, connect, ControllerSettings(executor=ExecutorSettings(lease_s=600)))
    async with trio.open_nursery() as nursery:
        await nursery.start(controller.run)
        await controller.refresher.poll()
        cloud = ServedCloud(
            None, controller, CloudService(controller, shelf, PoolSecrets(bytes(32)), connect, may), shelf
        )
        await cloud.ask(images.CreateFlavor("small", 256, 1, 96 * MIB))
        await cloud.add_image("debian", idle_disk())
        try:
            yield cloud
        finally:
            with trio.CancelScope(shield=True):
                for server_id in (await hosts.pool().hosts.refresh()).vms:
                    await hosts.pool().destroy_server(server_id)
                for disk in (await hosts.pool().inventory(fresh=True)).disks:
                    if cached_image(disk.disk_id):  # or the next test's controller removes it at a time of its own
                        await hosts.pool().remove_disk(disk.uuid)
        nursery.cancel_scope.cancel()
    engine.dispose()


@pytest.fixture
async def api(hosts, tmp_path):
    async with served_api(tmp_path, make_cloud=partial(libvirt_cloud, hosts)) as served:
        yield served


async def create(api, nova, name, **fields):
    """The id of a new server, once its build has ended well."""
    body = {"server": {"name": name, "flavorRef": "small", "imageRef": "debian"} | fields}
    answer = await nova.post(SERVERS, json=body)
    assert answer.status_code == 202, answer.text
    await api.cloud.idle()
    record = (await api.cloud.server(name)).record
    assert (record.state, record.fault) == (ServerState.ACTIVE, "")
    return record.id


async def bridge_network(api):
    wanted = NewNetwork(BRIDGE, protection=Protection.NONE, shared=True)
    return (await api.cloud.ask(CreateNetwork("lan", "demo", wanted))).record.id


async def test_nova_puts_servers_on_a_plain_bridge(api):
    """With and without naming it or the default group. What a bridge cannot do is refused with the reason."""
    nova, pool = await api.user(), api.cloud.service.tools.pools.hypervisor("hosts")
    for wanted, reason in ((NewNetwork(BRIDGE), "--protection none"), (NewNetwork(vlan=7), "runs no network agent")):
        with pytest.raises(ServiceError, match=reason):
            await api.cloud.ask(CreateNetwork("lan", "demo", wanted))
    made = [await create(api, nova, "alone")]
    lan = await bridge_network(api)
    made.append(await create(api, nova, "implied"))
    made.append(await create(api, nova, "named", networks=[{"uuid": lan}], security_groups=[{"name": "default"}]))
    assert [len((await pool.find_server(each)).cards) for each in made] == [0, 1, 1]
    attached = await nova.post(f"{SERVERS}/{made[0]}/os-interface", json={"interfaceAttachment": {"net_id": lan}})
    await api.cloud.idle()
    assert [mac for mac, _ in (await pool.find_server(made[0])).cards] == [
        attached.json()["interfaceAttachment"]["mac_addr"]
    ]

    async def has_booted():
        answer = await nova.post(f"{SERVERS}/{made[0]}/action", json={"os-getConsoleOutput": {}})
        return IDLE_READY.decode().strip() in answer.json()["output"]

    await until(has_booted)
    assert await compare(api.cloud.service.tools, pause_s=0) == []


async def test_a_running_server_is_disowned_and_adopted(api, hosts):
    """Its domain is the same throughout, and deleting the new server leaves nothing."""
    cloud = api.cloud
    await create(api, await api.user(), "web")
    vm_uuid = (await cloud.server("web")).record.vm_uuid
    (host,) = (each for each in hosts.hosts if domains_of(each))
    before = host.virsh("domid", vm_uuid)
    await cloud.do(servers.DisownServer("web", "demo"))
    assert host.virsh("list", "--persistent", "--uuid") == vm_uuid
    await cloud.do(servers.AdoptVm("again", "demo", "hosts", "web"))
    assert ((await cloud.server("again")).record.state, host.virsh("domid", vm_uuid)) == (ServerState.ACTIVE, before)
    await cloud.do(servers.DeleteServer("again", "demo"))
    assert domains_of(host) == []
    assert all(path.name.startswith("image-") for path in host.folder.glob("disks/layers/*"))


async def test_a_controller_that_stalls_before_a_revert_does_not_repeat_it(api, hosts, monkeypatch):
    """The task is taken over and finished during the stall. The guest keeps running when the stall ends."""
    cloud = api.cloud
    vm_uuid = (await cloud.server(await create(api, await api.user(), "web"))).record.vm_uuid
    (host,) = (each for each in hosts.hosts if domains_of(each))
    await cloud.do(servers.SnapshotServer("web", "demo", "kept"))
    stalled, resumed, revert = trio.Event(), trio.Event(), Snapshots.revert

    async def stall(*arguments):
        monkeypatch.setattr(Snapshots, "revert", revert)
        stalled.set()
        await resumed.wait()
        await revert(*arguments)

    async def has_given_up():
        return cloud.controller.executor.statistics().lost == 1

    monkeypatch.setattr(Snapshots, "revert", stall)
    await cloud.ask(servers.RevertServer("web", "demo", "kept"))
    await stalled.wait()
    await cloud.service.tools.database.transact(lambda connection: tasks.give_back_all(connection, "one"))
    await cloud.idle()
    running = host.virsh("domid", vm_uuid)
    resumed.set()
    await until(has_given_up)
    assert running.isdecimal()
    assert host.virsh("list", "--id") == running


async def test_a_check_names_what_these_hosts_lack(api):
    """They emulate, confine no guest, and share no storage. Their own storage and drives depend on the machine."""
    check = await api.cloud.ask(CheckPool("hosts"))
    troubles = {(each.area, each.subject) for each in check.findings if each.remedy}
    troubles -= {("storage", "host-1-local"), ("storage", "host-2-local")}
    of_keys = [each for each in check.findings if each.subject.startswith("keys on ")]
    assert [each.subject for each in of_keys] == ["keys on host-1", "keys on host-2"]
    troubles -= {(each.area, each.subject) for each in of_keys}
    assert check.usable
    unconfined = {("permissions", "AppArmor on host-1"), ("permissions", "AppArmor on host-2")}
    assert troubles == {("hypervisors", "host-1"), ("hypervisors", "host-2"), ("storage", "all hosts"), *unconfined}


async def add_demo_image(api, tmp_path):
    subprocess.run(["qemu-img", "convert", "-f", "qcow2", "-O", "raw", demo_image(), tmp_path / "demo"], check=True)
    await api.cloud.add_image("demo", (tmp_path / "demo").read_bytes())


@full_size_only
@pytest.mark.parametrize("image", ["", "demo"])
async def test_an_exercise_passes_and_leaves_nothing(api, hosts, tmp_path, image):
    """Without a guest, only the steps that need one and those for project networks are skipped."""
    if image:
        await add_demo_image(api, tmp_path)
    before = sorted(hosts.folder.glob("h?/disks/layers/*"))
    progress = await api.cloud.ask(ExercisePool("hosts", image))
    while not progress.ended:
        progress = await api.cloud.ask(WatchExercise(progress.task_id))
    print(*progress.findings, sep="\n")
    assert [each for each in progress.findings if each.status in (Status.FAILURE, Status.WARNING)] == []
    passed = {each.subject for each in progress.findings if each.status is Status.OK}
    assert {"suspend and resume", "move with the disk, running", "disown and adopt a server"} <= passed
    assert ("attach and detach a volume, running" in passed) == bool(image)
    assert sorted(hosts.folder.glob("h?/disks/layers/*")) == before
    assert [domains_of(host) for host in hosts.hosts] == [[], []]


async def receive(stream, length):
    data = b""
    while len(data) < length:
        piece = await stream.receive_some(length - len(data))
        assert piece
        data += piece
    return data


async def type_on_screen(stream, text):
    """Check that the screen shows something, and type there (RFC 6143)."""
    await receive(stream, 12)
    await stream.send_all(b"RFB 003.003\n")
    await receive(stream, 4)
    await stream.send_all(b"\1")
    width, height, bits, name_bytes = struct.unpack(">HHB15xI", await receive(stream, 24))
    await receive(stream, name_bytes)
    await stream.send_all(struct.pack(">BBHHHH", 3, 0, 0, 0, width, height))
    *_, width, height, encoding = struct.unpack(">BxHHHHHi", await receive(stream, 16))
    assert encoding == 0
    assert len(set(await receive(stream, width * height * bits // 8))) > 1
    for key in (*text.encode(), 0xFF0D):
        await stream.send_all(struct.pack(">BBxxIBBxxI", 4, 1, key, 4, 0, key))


@full_size_only
async def test_a_real_guest_shows_its_screen_serial_console_log_and_addresses(api, hosts, tmp_path):
    """It also takes a NIC and gives it back. Its host has no port open but the agent's."""
    await add_demo_image(api, tmp_path)
    cloud, nova, lan = api.cloud, await api.user(), await bridge_network(api)
    server_id, pool = await create(api, nova, "web", imageRef="demo"), cloud.service.tools.pools.hypervisor("hosts")

    async def is_in_log(text):
        await trio.sleep(0.5)
        return text in await cloud.ask(ShowConsoleLog("web", "demo"))

    await until(partial(is_in_log, READY.decode()))
    wanted = {"remote_console": {"protocol": "serial", "type": "serial"}}
    answer = await nova.post(f"{SERVERS}/{server_id}/remote-consoles", json=wanted, headers=VERSION)
    async with open_websocket_url(answer.json()["remote_console"]["url"]) as serial:
        await serial.send_message(b"\recho sum $((40 + 2))\r")
        shown = b""
        while b"sum 42" not in shown:
            shown += await serial.get_message()
    async with await open_console(
        cloud.service.tools, (await cloud.ask(CreateConsoleToken("web", "demo"))).token
    ) as screen:
        await type_on_screen(screen, "cp /proc/meminfo /dev/console")
        await until(partial(is_in_log, "MemTotal:"))
    assert not [line for host in hosts.hosts for line in host.run("ss", "-Hltnp").stdout.splitlines() if "qemu" in line]

    async def agent_has_told():
        """Nothing else knows the guest's link-local address."""
        return any(each.startswith("fe80:") for each in pool.networking.guests()[server_id].cards[0].addresses)

    await until(agent_has_told)
    vm = await pool.find_server(server_id)
    ((mac, _),) = vm.cards
    assert (BRIDGE, mac, hosts.address_of(mac)) in vm.addresses
    assert pool.networking.guests()[server_id].tools == "qemu-guest-agent"

    added = await nova.post(f"{SERVERS}/{server_id}/os-interface", json={"interfaceAttachment": {"net_id": lan}})
    await cloud.idle()
    await nova.delete(f"{SERVERS}/{server_id}/os-interface/{added.json()['interfaceAttachment']['port_id']}")
    await cloud.idle()
    (host,) = (each for each in hosts.hosts if domains_of(each))
    assert (added.status_code, host.virsh("domiflist", vm.uuid).split()[4::5]) == (200, [mac])
