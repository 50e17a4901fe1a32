"""Machines are enrolled, recognized and inspected, and strangers on the boot network get nothing."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
import trio

from ringstead.control_data import held_tasks
from scheduler.bmc.login import BmcAddress, BmcLogin
from scheduler.errors import ErrorKind, ServiceError
from scheduler.formats import installer_protocol as protocol
from scheduler.formats.installer_protocol import Call, Disk, Inventory, Nic
from scheduler.lifecycle.failover.bmcs import save_bmc
from scheduler.lifecycle.failover.fencing import stored_login
from scheduler.metal import installers
from scheduler.metal.recognition import same_uuid
from scheduler.records import store
from scheduler.records.infrastructure.bmcs import BmcRecord
from scheduler.records.infrastructure.machines import InstallerRecord, MachineState
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import HostRecord, PoolRecord
from scheduler.requests import machines
from scheduler.requests.hosts import SetHostBmc
from scheduler.requests.tasks import ListTasks
from scheduler.service.service import Caller
from tests.scheduler.metal.rig import Rig


async def call(rig: Rig, secret: str, inventory: Inventory, **more) -> protocol.Reply:
    text = json.dumps(protocol.encode(Call(secret.ljust(32, "."), inventory=inventory, **more)))
    return protocol.decode(protocol.Reply, json.loads(await rig.ask(machines.InstallerCall(text))))


async def test_a_machine_with_a_bmc_is_inspected(rig: Rig, autojump_clock) -> None:
    """Its BMC starts the installer, which is then approved and has had no order."""
    model = await rig.enrol("a")
    shown = await rig.ask(machines.ShowMachine("a"))
    assert (shown.record.state, shown.record.hardware.inventory) == (MachineState.AVAILABLE, model.inventory())
    assert (shown.key, shown.is_approved, shown.macs, model.orders) == (model.key, True, (model.mac,), [])
    assert await rig.ask(machines.ShowMachineLog("a")) == "log of b1"


async def test_a_machine_without_a_bmc_is_approved_by_its_key(rig: Rig, autojump_clock) -> None:
    """Its screen has the command, and the key may be typed in capitals and without dashes."""
    (model := rig.model("a")).press()
    await rig.until(lambda: model.screen)
    assert f"machine approve {model.key}" in model.screen
    assert [each.key for each in await rig.ask(machines.ListNewcomers())] == [model.key]
    shown = await rig.ask(machines.AddMachine("a", key=model.key.upper().replace("-", "")))
    assert (shown.record.state, shown.is_approved) == (MachineState.AVAILABLE, True)
    assert await rig.ask(machines.ListNewcomers()) == ()
    with pytest.raises(ServiceError, match="has no BMC: press its reset button now"):
        await rig.ask(machines.PowerMachine("a", "cycle"))


async def test_a_wrong_password_enrols_nothing(rig: Rig, autojump_clock) -> None:
    """The login is tried first."""
    with pytest.raises(ServiceError, match="check its password"):
        await rig.ask(machines.AddMachine("a", rig.model("a").url, "admin", "wrong"))
    assert await rig.ask(machines.ListMachines()) == ()


async def test_a_running_machine_is_restarted_only_on_request(rig: Rig, autojump_clock) -> None:
    """It may be somebody's server."""
    model = rig.model("a")
    model.device = "disk"
    model.press()
    await rig.ask(machines.AddMachine("a", model.url, "admin", "secret"))
    for request in (machines.InspectMachine("a"), machines.DeployMachine("a", "debian", "a-SSD")):
        with pytest.raises(ServiceError, match="is on, and may be in use"):
            await rig.ask(request)
    assert (await rig.do(machines.InspectMachine("a", restart=True))).record.state is MachineState.AVAILABLE


async def test_an_installer_that_began_under_a_wrong_clock_hides_no_later_one(rig: Rig, autojump_clock) -> None:
    """The controller's clock was years ahead at its first call."""
    rig.restart(skew_s=1e8)
    model = await rig.enrol("a")
    rig.restart(held_tasks.with_leases_ended(rig.world.save()))
    await trio.sleep(installers.RECORD_S)
    shown = await rig.do(machines.InspectMachine("a", restart=True))
    assert (shown.key, shown.is_approved) == (model.key, True)


@pytest.mark.medium
async def test_a_machine_that_never_calls_fails_with_one_line(rig: Rig, autojump_clock) -> None:
    """The inspection can be repeated."""
    model = rig.model("a")
    model.has_cable = False
    await rig.ask(machines.AddMachine("a", model.url, "admin", "secret"))
    failed = (await rig.do(machines.InspectMachine("a"))).record
    assert failed.state is MachineState.INSPECT_FAILED
    assert failed.fault.startswith("its installer did not call within 20 minutes")
    assert "no node has heard from its iPXE" in failed.fault
    model.has_cable = True
    assert not (await rig.do(machines.InspectMachine("a"))).record.fault


async def test_virtual_media_serves_without_network_boot(rig: Rig, autojump_clock) -> None:
    """The image is ejected before the machine boots its disk."""
    rig.site.service = replace(rig.site.service, interface="")
    model = await rig.enrol("a")
    assert (model.device, model.media) == ("cdrom", rig.site.service.iso_url)
    await rig.do(machines.DeployMachine("a", "debian", "a-SSD"))
    assert (model.device, model.media) == ("disk", "")


async def test_an_installer_that_survives_the_power_cut_is_not_approved(rig: Rig, autojump_clock) -> None:
    """The BMC is another machine's, or somebody poses as this one."""
    model = await rig.enrol("a")

    async def pose() -> None:
        while True:
            assert (await call(rig, "stranger", model.inventory())).order is None
            await trio.sleep(3)

    model.has_cable = False
    rig.nursery.start_soon(pose)
    failed = await rig.do(machines.InspectMachine("a", restart=True))
    assert "its BMC may not have started it" in failed.record.fault
    assert not failed.is_approved


async def test_a_mac_alone_gets_no_order(rig: Rig, autojump_clock) -> None:
    """A stranger calls before the real installer does, and lacks the serial numbers."""
    model = await rig.enrol("a")
    await rig.ask(machines.PowerMachine("a", "off"))
    plan = await rig.ask(machines.PlanJoin("a", "z4"))
    await rig.ask(machines.JoinMachine("a", plan.setup, plan.key))
    await rig.until(lambda: model.is_on)
    for _ in range(5):
        await trio.sleep(2)
        assert (await call(rig, "stranger", replace(model.inventory(), disks=()))).order is None
    assert "none of its known disks" in (await rig.settled("a")).record.fault
    assert not rig.site.invitations


async def test_a_shared_mac_or_uuid_does_not_make_two_machines_one(rig: Rig, autojump_clock) -> None:
    """BMCs' USB NICs and cheap boards have them."""
    model = await rig.enrol("a")
    nics = (Nic("eth0", "52:54:00:00:01:01"), Nic("usb0", model.mac))
    await call(rig, "twin", Inventory(model.uuid, boot_mac=nics[0].mac, nics=nics, disks=(Disk("sda", "other"),)))
    assert len(await rig.ask(machines.ListNewcomers())) == 1
    assert same_uuid("00112233-4455-6677-8899-aabbccddeeff", "33221100-5544-7766-8899-AABBCCDDEEFF")
    assert not same_uuid(*["03000200-0400-0500-0006-000700080009"] * 2)


@pytest.mark.medium
async def test_an_unwanted_machine_goes_on_to_its_own_system(rig: Rig, autojump_clock) -> None:
    """It has tried the network first. An empty machine stays in the installer."""
    used, empty = rig.model("used"), rig.model("empty")
    used.disks["used-SSD"], used._system = replace(used.disks["used-SSD"], contents=("ntfs",)), "image"
    before = dict(used.disks)
    used.press()
    empty.press()
    await rig.until(lambda: used.runs == "image")
    assert (used.disks, empty.runs) == (before, "ramdisk")


async def test_strangers_take_bounded_room(rig: Rig, autojump_clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Their text is made printable, and they push out no running installer."""
    monkeypatch.setattr(installers, "INSTALLERS_MAX", 2)
    model = await rig.enrol("a")
    await call(rig, "one", Inventory(vendor="\x1b[2J\0" + "x" * 9999, memory_bytes=10**30), log="a\x1b\nb")
    with pytest.raises(ServiceError, match="2 installers are running already"):
        await call(rig, "two", Inventory())
    (newcomer,) = await rig.ask(machines.ListNewcomers())
    assert newcomer.inventory.vendor.isprintable()
    assert (len(newcomer.inventory.vendor) <= 400, newcomer.inventory.memory_bytes) == (True, 2**53)
    await trio.sleep(installers.RUNNING_S)
    await call(rig, "two", Inventory())
    assert {each.id for each in rig.world.records(InstallerRecord)} == {
        model.key,
        protocol.key_of("two".ljust(32, ".")),
    }


@pytest.mark.parametrize("text", ["", "[]", '{"secret": 1}', '{"secret": "short"}', "[" * 100_000])
async def test_a_bad_call_is_refused(rig: Rig, autojump_clock, text: str) -> None:
    """Nothing is recorded."""
    assert (await rig.attempt(machines.InstallerCall(text))).kind is ErrorKind.INVALID
    assert not rig.world.records(InstallerRecord)


async def test_machines_are_for_administrators(rig: Rig, autojump_clock) -> None:
    """Members see neither them nor their tasks."""
    await rig.enrol("a")
    member = Caller("eve", "default")
    for request in (machines.ListMachines(), machines.ShowMachineLog("a"), machines.PowerMachine("a", "off")):
        assert (await rig.attempt(request, member)).kind is ErrorKind.FORBIDDEN
    assert await rig.ask(ListTasks(ended=True, project="default"), member) == ()


async def test_a_bmc_is_recorded_once(rig: Rig, autojump_clock) -> None:
    """A host's passes to its machine, serves fencing from there, and returns when the machine is forgotten."""
    model, secrets, host = rig.model("a"), PoolSecrets(bytes(32)), HostRecord("h", "p", 1, "n2", "192.0.2.2")
    login = BmcLogin(BmcAddress.parse(model.url), "admin", "secret")

    def add_host(transaction) -> None:
        store.add(transaction.connection, PoolRecord("p", "p", "libvirt://cluster", "", "", 1, 1, 0.0))
        store.add(transaction.connection, host)
        save_bmc(transaction.connection, secrets, host.id, login, 60.0)

    def recorded() -> tuple[object, ...]:
        found = rig.world.ask(lambda transaction: stored_login(transaction.connection, secrets, host))
        return found, [(each.id, each.fence_after_s) for each in rig.world.records(BmcRecord)]

    await rig.active.is_ready.wait()
    rig.world.ask(add_host)
    machine = (await rig.ask(machines.AddMachine("a", model.url, "admin", "secret"))).record
    assert (machine.node, machine.state, recorded()) == ("n2", MachineState.NODE, (login, [(machine.id, 60.0)]))
    await rig.ask(SetHostBmc("n2", fence_after_s=0))
    with pytest.raises(ServiceError, match="is the BMC of machine a"):
        await rig.ask(machines.AddMachine("b", model.url, "admin", "secret"))
    await rig.ask(machines.DeleteMachine("a", force=True))
    assert recorded() == (login, [(host.id, 0.0)])
