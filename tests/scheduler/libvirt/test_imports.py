"""Imports through the service into real hosts: what is refused, and what interruptions and repetitions leave."""

from __future__ import annotations

import random
from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from bench.exports import Content, vma
from ringstead.api.core.rights import may
from ringstead.commands.cloud.compute import import_upload
from scheduler.drivers.hypervisor import PowerAction, WrongState
from scheduler.errors import ServiceError
from scheduler.libvirt.calls.imports import ImportDisks
from scheduler.libvirt.nvram import Nvram
from scheduler.networks.operations.subnets import NewNetwork
from scheduler.records import store
from scheduler.records.network.networks import Protection
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests import servers
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.projects import SetQuota
from scheduler.requests.server_imports import BeginImport, EndImport, PlanImport, UploadImport
from scheduler.requests.stats import ShowCloudHealth
from scheduler.server_import.local_files import parts_of
from scheduler.server_import.reading import describe
from scheduler.service.compute.server_imports import NewImport
from scheduler.service.service import Caller
from tests.scheduler.libvirt.idle import MIB
from tests.scheduler.libvirt.test_cloud import libvirt_cloud
from tests.support.hosts import BRIDGE, TestHosts, needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, needs_hosts]

MAC = "bc:24:11:00:00:01"
SETTINGS = f"memory: 128\nnet0: e1000={MAC},bridge=vmbr0\n"
ROOT, DATA = random.Random(1).randbytes(5 * MIB), b"data" * (MIB // 4)
WANTED = NewImport("web", "demo")


def backup(rest=bytes(15 * MIB)):
    """All have the same fingerprint."""
    root = ROOT + bytes(4 * MIB) + rest
    return b"".join(vma(SETTINGS, {"sata0": Content.of(root), "sata1": Content.of(DATA)}))


def upload(file, wanted=WANTED, *, stall=None):
    """With `stall`, the last byte never comes."""

    async def pieces():
        yield file[: 5 * MIB]
        yield file[5 * MIB : -1 if stall else None]
        if stall:
            await stall()

    return UploadImport(wanted, len(file), pieces())


@pytest.fixture(scope="module")
def hosts():
    with TestHosts(1) as made:
        yield made


@pytest.fixture
async def cloud(hosts, tmp_path):
    async with libvirt_cloud(hosts, tmp_path, may) as made:
        yield made


async def refused(cloud, request, words):
    with pytest.raises(ServiceError, match=words):
        await cloud.ask(request)


async def contents(hosts, server_id):
    pool, found = hosts.pool(), []
    for disk in (await pool.find_server(server_id)).disks:
        async with pool.volumes.open(disk.disk_id) as client:
            found.append((await client.read(0, client.size_bytes)).rstrip(b"\0"))
    return found


async def test_a_repetition_finishes_the_server_and_never_overwrites_it(cloud, hosts):
    """Nothing of the broken attempt stays. An old database lets no file change the server, and catches up by itself."""
    other = backup(b"x" * 15 * MIB)
    await refused(cloud, upload(other, stall=trio.lowlevel.checkpoint), "import the file again")
    half = (await cloud.server("web")).record
    assert b"xxxxxxxx" in (await contents(hosts, half.id))[0]
    assert await cloud.differences() == []
    assert [each.text for each in (await cloud.ask(ShowCloudHealth())).concerns if "web" in each.text] == [
        "server web is not fully imported"
    ]
    await refused(cloud, servers.SwitchServer("web", "demo", PowerAction.START), "not fully imported")
    await refused(cloud, EndImport("web", "demo"), "does not have the whole file")
    await refused(cloud, upload(other.replace(b"data", b"more")), "another file")
    with pytest.raises(WrongState, match="not fully imported"):
        await hosts.pool().power(half.id, PowerAction.START)

    done = (await cloud.ask(upload(backup()))).record
    assert (done.id, done.state) == (half.id, ServerState.STOPPED)
    await refused(cloud, upload(other), "there is a server 'web' already")
    await cloud.controller.request(
        lambda transaction: store.change(
            transaction.connection, ServerRecord, half.id, state=half.state, options=half.options
        )
    )
    again = upload(other[:-1])
    assert await hosts.pool().imports.fill(half.id, describe(other).fingerprint, again.size_bytes, again.pieces) == ""
    await cloud.controller.refresher.poll(fresh=True)
    await cloud.controller.watcher.poll()
    found = (await cloud.server("web")).record
    assert (found.state, found.options) == (ServerState.STOPPED, done.options)
    assert await contents(hosts, half.id) == [ROOT, DATA]


@pytest.mark.parametrize("is_changed", [False, True])
async def test_the_command_sends_only_the_rest_after_a_break(cloud, hosts, tmp_path, monkeypatch, capsys, is_changed):
    """Unless the part that has arrived differs from its file now."""
    first, file = backup(b"x" * 15 * MIB), tmp_path / "web.vma"
    file.write_bytes(second := backup(b"y" * 15 * MIB) if is_changed else first)
    machine = describe(first)
    begun = await cloud.ask(BeginImport(WANTED, machine))
    await cloud.idle()
    pool = hosts.pool()
    agent = pool.hosts.agent((await pool.hosts.vm(begun.server_id)).host)
    with trio.CancelScope() as scope:

        async def break_off(stream):
            await stream.send_all(first[: -2 * MIB])
            scope.cancel()

        await agent.call_with(ImportDisks(begun.server_id, machine.fingerprint, len(first), "demo", True), break_off)

    monkeypatch.setattr(import_upload, "cluster_settings", lambda *_: SimpleNamespace(cluster_key_file=None))
    monkeypatch.setattr(import_upload, "load_wire_key", lambda _: agent.access.key)
    monkeypatch.setattr(import_upload, "client_context", lambda _: agent.access.client_tls)
    command = import_upload.Upload(parts_of(file), tmp_path, None, quiet=False)
    words = agent.name, agent.address, begun.server_id, describe(second).fingerprint, "demo"
    assert await trio.to_thread.run_sync(command.send, *words) == ""
    said = capsys.readouterr().err
    assert ("to send only the rest" in said, "all of it is sent again" in said) == (True, is_changed)
    rest = (b"y" if is_changed else b"x") * 15 * MIB
    assert await contents(hosts, begun.server_id) == [ROOT + bytes(4 * MIB) + rest, DATA]
    await cloud.ask(EndImport("web", "demo"))


async def test_a_refused_import_leaves_nothing(cloud, hosts):
    """Neither for damage that shows at the end, nor for a quota, which the plan foresees."""
    file = backup()
    await refused(cloud, upload(file[:-512]), "cut short")
    await cloud.ask(SetQuota("demo", disk_bytes=24 * MIB))
    assert "its quota is" in (await cloud.ask(PlanImport(WANTED, describe(file)))).problem
    await refused(cloud, upload(file), "its quota is")
    inventory = await hosts.pool().inventory(fresh=True)
    assert (await cloud.ask(servers.ListServers()), inventory.vms, inventory.disks) == ((), (), ())


async def test_networks_and_mac_addresses(cloud, hosts):
    """Members reach only their projects' networks, and a MAC address is given out once."""
    file, wanted = backup(), replace(WANTED, networks={"vmbr0": "lan"}, keep_macs=True)

    async def problem(**changes):
        asked = replace(wanted, **changes)
        return (await cloud.service.ask(Caller("ann", asked.project), PlanImport(asked, describe(file)))).problem

    assert "no network" in await problem(networks={"": BRIDGE})
    assert "has no network; create one" in await problem(networks={})
    assert "it has 'vmbr0'" in await problem(networks={"vmbr1": "lan"})
    await cloud.ask(CreateNetwork("lan", "demo", NewNetwork(pool_network=BRIDGE, protection=Protection.NONE)))
    assert "no network" in await problem(project="other")
    assert await problem() == ""
    server = await cloud.service.ask(Caller("ann", "demo"), upload(file, wanted))
    assert [mac for mac, _ in (await hosts.pool().find_server(server.record.id)).cards] == [MAC]
    assert "is in use" in await problem(name="twin")
    assert await problem(name="twin", networks={"": "none"}) == ""


@full_size_only
async def test_uefi_variables_and_the_tpm_come_along(cloud, hosts, tmp_path):
    """From disks as Proxmox prepares them. Unusable ones do not cost the server its disks."""
    (state := tmp_path / "tpm").write_bytes(bytes(4 * MIB))
    await trio.run_process(
        ["swtpm_setup", "--tpm2", "--tpmstate", f"file://{state}", "--overwrite"], capture_stdout=True
    )
    variables = await trio.Path("/usr/share/OVMF/OVMF_VARS_4M.ms.fd").read_bytes()
    drives = {"sata0": DATA, "efidisk0": variables, "tpmstate0-backup": state.read_bytes()}
    settings = "bios: ovmf\nefidisk0: a:b,efitype=4m,pre-enrolled-keys=1\nostype: win11\ntpmstate0: a:c,version=v2.0\n"
    server = await cloud.ask(upload(b"".join(vma(settings, {name: Content.of(raw) for name, raw in drives.items()}))))
    kept = Nvram.unpack((await hosts.pool().hosts.vm(server.record.id)).report.nvram)
    assert kept.variables == variables
    assert kept.tpm
    assert kept.tpm in state.read_bytes()
    file = b"".join(vma(settings, dict.fromkeys(drives, Content.of(DATA))))
    assert "were unusable" in (await cloud.ask(upload(file, replace(WANTED, name="odd")))).record.fault


@full_size_only
@pytest.mark.parametrize("event", ["repetition", "deletion", "agent's death"])
async def test_a_stalled_upload_blocks_nothing(cloud, hosts, event):
    """Its connection stays open, as after a power cut of the sender."""
    stalled = trio.Event()

    async def stall():
        stalled.set()
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(refused, cloud, upload(backup(b"x" * 15 * MIB), stall=stall), "interrupted|does not answer")
        await stalled.wait()
        if event == "deletion":
            await cloud.do(servers.DeleteServer("web", "demo"))
        elif event == "agent's death":
            hosts[0].kill_agent()
            hosts[0].start_agent()
        server = await cloud.ask(upload(backup()))
    assert await contents(hosts, server.record.id) == [ROOT, DATA]


@full_size_only
async def test_onto_the_ring(tmp_path):
    """A repetition clears the disks there too."""
    with TestHosts(3, ring=True) as hosts:
        await hosts.configure_ring()
        async with libvirt_cloud(hosts, tmp_path, may) as cloud:
            wanted = replace(WANTED, storage="ring")
            await refused(cloud, upload(backup(b"x" * 15 * MIB), wanted, stall=trio.lowlevel.checkpoint), "again")
            server = await cloud.ask(upload(backup(), wanted))
            assert await contents(hosts, server.record.id) == [ROOT, DATA]
