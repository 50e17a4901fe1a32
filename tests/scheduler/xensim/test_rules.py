"""What real pools refuse, and what they do otherwise than one would think: a test for each rule."""

from __future__ import annotations

import uuid

import pytest

from scheduler.xensim.model import guest
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.firmware import BOOT_DISK
from scheduler.xensim.network.transfer import transferring
from scheduler.xensim.network.vhd import Reader
from tests.scheduler.images.samples import unstreamable_vhds, vhd
from tests.scheduler.xensim.test_vm_migrate import local_vm, receive, to_host
from tests.scheduler.xensim.world import MIB, Client, World


def started(slow: World, client: Client, *, boot: bool = True) -> str:
    """A VM that runs; booted, unless it is asked in the moment of its start."""
    vm = client.vm()
    client("VM.start", vm, False, False)
    if boot:
        slow.finish()
    return vm


# ------------------------------------------------------------------------------------------------------------ guests


@pytest.mark.parametrize("method", ["VM.suspend", "VM.checkpoint", "VM.clean_reboot"])
def test_a_guest_without_drivers_does_not_take_part(slow: World, method: str) -> None:
    """Until its agent has reported, a guest can be neither suspended nor asked to reboot."""
    client = slow.one
    vm = started(slow, client, boot=False)
    more = ["name"] if method == "VM.checkpoint" else []
    assert client.failure(method, vm, *more) == ["VM_LACKS_FEATURE", vm]
    slow.finish()
    client(method, vm, *more)


def test_a_guest_without_drivers_does_not_move(slow: World) -> None:
    """Nor does it leave its host, unless it is forced; a host with such a guest cannot be evacuated."""
    client = slow.one
    vm = started(slow, client, boot=False)
    here = client.get("VM", vm, "resident_on")
    there = next(host for host in client.hosts() if host != here)
    assert client.failure("VM.pool_migrate", vm, there, {}) == ["VM_LACKS_FEATURE", vm]
    assert client.failure("VM.migrate_send", *to_host(client, vm, client, there)) == ["VM_LACKS_FEATURE", vm]
    client("host.disable", here)
    assert client("host.get_vms_which_prevent_evacuation", here) == {vm: ["VM_LACKS_FEATURE", vm]}
    client("VM.pool_migrate", vm, there, {"force": "true"})
    assert client.get("VM", vm, "resident_on") == there


def test_devices_are_plugged_once_the_drivers_are_seen(slow: World) -> None:
    """Disks and interfaces alike; `allowed_operations` says when."""
    client = slow.one
    vm = started(slow, client, boot=False)
    vbd = client.vbd(vm, client.vdi(client.shared_sr()))
    vif = client("VIF.create", {"VM": vm, "network": client.network(), "device": "1"})
    assert client.failure("VBD.plug", vbd) == ["VM_MISSING_PV_DRIVERS", vm]
    assert client.failure("VIF.plug", vif) == ["VM_MISSING_PV_DRIVERS", vm]
    assert client.failure("VBD.unplug", client.get("VM", vm, "VBDs")[0]) == ["VM_MISSING_PV_DRIVERS", vm]
    assert "plug" not in client.get("VBD", vbd, "allowed_operations")
    slow.finish()
    assert "plug" in client.get("VBD", vbd, "allowed_operations")
    client("VBD.plug", vbd)
    client("VIF.plug", vif)


def test_devices_are_plugged_into_running_vms_only(client: Client) -> None:
    """A paused VM is refused like a halted one."""
    vm = client.vm()
    client("VM.start", vm, True, False)
    vbd = client.vbd(vm, client.vdi(client.shared_sr()))
    assert client.failure("VBD.plug", vbd) == ["VM_BAD_POWER_STATE", vm, "running", "paused"]


def test_a_paravirtualised_guest_needs_no_drivers(slow: World) -> None:
    """It has them by nature, and may have read-only disks."""
    client = slow.one
    vm = client.vm()
    client("VM.set_domain_type", vm, "pv")
    client("VM.start", vm, False, False)
    client("VBD.plug", client.vbd(vm, client.vdi(client.shared_sr()), mode="RO"))


def test_a_read_only_disk_is_not_plugged_into_an_hvm_guest(client: Client) -> None:
    """It is a matter of the guest's kind; the same disk is plugged for writing."""
    vm = client.vm()
    client("VM.start", vm, False, False)
    vbd = client.vbd(vm, client.vdi(client.shared_sr()), mode="RO")
    assert client.failure("VBD.plug", vbd) == ["DISK_VBD_MUST_BE_READWRITE_FOR_HVM", vbd]
    client("VBD.set_mode", vbd, "RW")
    client("VBD.plug", vbd)


def test_vcpus_fill_their_sockets(client: Client) -> None:
    """A guest with two cores a socket starts with two vCPUs, and not with three."""
    template = client("VM.get_by_name_label", "Windows Server 2022 (64-bit)")[0]
    vm = client("VM.clone", template, "windows")
    client("VM.provision", vm)
    client("VM.set_VCPUs_max", vm, 3)
    assert client.failure("VM.start", vm, False, False) == ["VCPU_MAX_NOT_CORES_PER_SOCKET_MULTIPLE", "3", "2"]
    client("VM.set_VCPUs_max", vm, 4)
    client("VM.start", vm, False, False)


def test_a_live_host_knows_its_vms(client: Client) -> None:
    """A VM is not reset while its host lives: on the master the domain is found, on others the host."""
    vm, hosts = client.vm(), client.hosts()
    client("VM.start_on", vm, hosts[0], False, False)
    assert client.failure("VM.power_state_reset", vm)[:2] == ["DOMAIN_EXISTS", vm]
    client("VM.pool_migrate", vm, hosts[1], {})
    assert client.failure("VM.power_state_reset", vm) == ["HOST_IS_LIVE", hosts[1]]
    assert client.get("VM", vm, "power_state") == "Running"


# ---------------------------------------------------------------------------------------------------------- networks


def test_a_mac_follows_from_the_seed(client: Client) -> None:
    """A VIF without address gets that of the VM's `mac_seed`, the same one each time, and none without a seed."""
    vm = client.vm()
    record = {"VM": vm, "network": client.network(), "device": "1"}
    first = client("VIF.create", record)
    mac = client.get("VIF", first, "MAC")
    client("VIF.destroy", first)
    assert client.get("VIF", client("VIF.create", record), "MAC") == mac
    client("VM.remove_from_other_config", vm, "mac_seed")
    assert client.failure("VIF.create", {**record, "device": "2"}) == ["MAC_INVALID", ""]
    client("VIF.create", {**record, "device": "2", "MAC": "02:00:00:00:00:09"})


def test_a_new_bridge_sorts_before_the_management_network(slow: World) -> None:
    """So the first network by bridge is not always `xenbr0`, which has the hosts' addresses."""
    client = slow.one
    made = client.get("network", client("network.create", {"name_label": "x"}), "bridge")
    management = {pif["network"] for pif in client("PIF.get_all_records").values() if pif["management"]}
    assert [made, *(client.get("network", each, "bridge") for each in management)] == sorted(["xenbr0", made])


def test_bridges_of_two_pools_have_the_same_names(slow: World) -> None:
    """`xapi0` here and `xapi0` there are different networks."""
    names = [client.get("network", client("network.create", {"name_label": "x"}), "bridge") for client in slow.clients]
    assert names == ["xapi0", "xapi0"]
    assert slow.one.failure("network.create", {"name_label": "y", "bridge": "xapi0"}) == ["BRIDGE_NAME_EXISTS", "xapi0"]


# -------------------------------------------------------------------------------------------------------- migrations


def test_the_map_names_every_disk_inside_a_pool_too(client: Client) -> None:
    """A disk that both hosts reach is mapped to where it lies; a CD is not mapped."""
    vm, hosts = client.vm(), client.hosts()
    tools = client("VDI.get_by_name_label", "guest-tools.iso")[0]
    client.vbd(vm, tools, type="CD", mode="RO")
    client("VM.start_on", vm, hosts[0], False, False)
    disk, dest = client.disk_of(vm), receive(client, hosts[1])
    for method in ("VM.assert_can_migrate", "VM.migrate_send"):
        assert client.failure(method, vm, dest, True, {}, {}, {}) == ["VDI_NOT_IN_MAP", disk]
    client("VM.migrate_send", vm, dest, True, {disk: client.shared_sr()}, {}, {})
    assert client.get("VM", vm, "resident_on") == hosts[1]
    assert client.disk_of(vm) == disk


def test_interfaces_are_not_mapped_inside_a_pool(client: Client) -> None:
    """All VIFs stay on their networks."""
    vm, hosts = client.vm(), client.hosts()
    client("VM.start_on", vm, hosts[0], False, False)
    vif_map = {client.get("VM", vm, "VIFs")[0]: client.network()}
    vdi_map = {client.disk_of(vm): client.shared_sr()}
    failure = client.failure("VM.assert_can_migrate", vm, receive(client, hosts[1]), True, vdi_map, vif_map, {})
    assert failure[0] == "OPERATION_NOT_ALLOWED"


def test_a_disk_with_changed_block_tracking_does_not_move(client: Client) -> None:
    """Until it is switched off; where the disk stays, it is no matter. A snapshot's cannot be switched off."""
    hosts = client.hosts()
    vm = local_vm(client, hosts[0])
    disk = client.disk_of(vm)
    client("VDI.enable_cbt", disk)
    arguments = to_host(client, vm, client, hosts[1])
    assert client.failure("VM.assert_can_migrate", *arguments) == ["VDI_CBT_ENABLED", disk]
    snapshot = client("VM.snapshot", vm, "of a backup")
    kept = client.disk_of(snapshot)
    client("VDI.disable_cbt", disk)
    assert client.failure("VM.migrate_send", *arguments) == ["VDI_CBT_ENABLED", kept]
    assert client.failure("VDI.disable_cbt", kept)[0] == "OPERATION_NOT_ALLOWED"
    client("VM.destroy", snapshot)
    client("VDI.destroy", kept)
    client("VM.migrate_send", *arguments)


@pytest.mark.parametrize("across", [False, True])
def test_snapshots_go_along(slow: World, across: bool) -> None:
    """With their disks, their bytes and their UUIDs, and they can be gone back to over there."""
    here, there = slow.clients[0], slow.clients[1 if across else 0]
    vm = local_vm(here, here.hosts()[0])
    slow.finish()
    snapshot = here("VM.snapshot", vm, "before")
    uuid = here.get("VM", snapshot, "uuid")
    here.write(here.disk_of(vm), 8192, b"changed since")
    host = there.hosts()[1]
    moved = here("VM.migrate_send", *to_host(here, vm, there, host))
    slow.finish()
    [kept] = there.get("VM", moved, "snapshots")
    disk = there.disk_of(kept)
    assert there.get("VM", kept, "uuid") == uuid
    assert there.get("VDI", disk, "SR") == there.local_sr(host)
    assert there.get("VDI", disk, "snapshot_of") == there.disk_of(moved)
    assert there.read(disk, 8192, 13) == b"its own bytes"
    there("VM.revert", kept)
    assert there.read(there.disk_of(moved), 8192, 13) == b"its own bytes"
    assert here.get("SR", here.local_sr(here.hosts()[0]), "virtual_allocation") == 0


def test_a_suspended_vm_keeps_its_memory(slow: World) -> None:
    """In another pool it is resumed where it was."""
    here, there = slow.clients
    vm = local_vm(here, here.hosts()[0])
    slow.finish()
    here("VM.suspend", vm)
    moved = here("VM.migrate_send", *to_host(here, vm, there, there.hosts()[0]))
    assert there.get("VM", moved, "power_state") == "Suspended"
    there("VM.resume", moved, False, False)
    assert there.get("VM", moved, "power_state") == "Running"


def test_a_moved_disk_loses_its_other_config(client: Client) -> None:
    """All but `config-drive`."""
    hosts = client.hosts()
    vm = local_vm(client, hosts[0])
    client("VDI.set_other_config", client.disk_of(vm), {"mark": "1", "config-drive": "true"})
    client("VM.migrate_send", *to_host(client, vm, client, hosts[1]))
    assert client.get("VDI", client.disk_of(vm), "other_config") == {"config-drive": "true"}


# ------------------------------------------------------------------------------------------------------------ copies


def test_copies_have_the_other_config_of_their_source(client: Client) -> None:
    """VMs and disks, cloned, copied or kept as snapshots: all marks, but for the seed of addresses."""
    vm = client.vm()
    client("VM.add_to_other_config", vm, "mark", "vm")
    client("VDI.add_to_other_config", client.disk_of(vm), "mark", "disk")
    made = [client("VM.clone", vm, "a"), client("VM.copy", vm, "b", "OpaqueRef:NULL"), client("VM.snapshot", vm, "c")]
    assert [client.get("VM", copy, "other_config")["mark"] for copy in made] == ["vm"] * 3
    assert [client.get("VDI", client.disk_of(copy), "other_config")["mark"] for copy in made] == ["disk"] * 3
    assert len({client.get("VM", copy, "other_config")["mac_seed"] for copy in (vm, *made)}) == 3


def test_a_restored_record_keeps_its_other_config(client: Client) -> None:
    """Backup tools make VMs and disks from stored records."""
    disk = client.vdi(client.shared_sr(), other_config={"mark": "1"})
    vm = client(
        "VM.create", {"name_label": "restored", "memory_static_max": str(256 * MIB), "other_config": {"mark": "1"}}
    )
    assert client.get("VM", vm, "other_config")["mark"] == client.get("VDI", disk, "other_config")["mark"] == "1"


def test_a_chain_of_thirty_disks_is_the_longest(client: Client) -> None:
    """The disk and its snapshots; when one of these is gone there is room for another."""
    disk = client.vdi(client.shared_sr())
    snapshots = [client("VDI.snapshot", disk) for _ in range(29)]
    assert client.failure("VDI.snapshot", disk)[0] == "SR_BACKEND_FAILURE_109"
    client("VDI.destroy", snapshots[0])
    client("VDI.snapshot", disk)


def test_the_overhead_of_a_host_is_without_its_control_domain(client: Client) -> None:
    """What is free is less than memory without overhead, by the control domain."""
    host = client.hosts()[0]
    total = client.get("host_metrics", client.get("host", host, "metrics"), "memory_total")
    domain = client.get("VM", client.get("host", host, "control_domain"), "memory_dynamic_max")
    assert client("host.compute_free_memory", host) <= total - client.get("host", host, "memory_overhead") - domain


def test_rewritten_vm_data_is_read_only_for_the_guest(slow: World) -> None:
    """Until it starts again or moves; `control` stays writable and shows in the guest's metrics."""
    client = slow.one
    vm = started(slow, client)
    there = next(host for host in client.hosts() if host != client.get("VM", vm, "resident_on"))

    def writes(path: str) -> bool:
        return guest.write_xenstore(client.pool, client.pool.database.get("VM", vm), path, "1")

    for call in (("VM.hard_reboot", vm), ("VM.pool_migrate", vm, there, {})):
        client("VM.set_xenstore_data", vm, {"vm-data/a": "0"})
        assert (writes("vm-data/b"), writes("control/c")) == (False, True)
        assert client.get("VM_guest_metrics", client.get("VM", vm, "guest_metrics"), "other")["c"] == "1"
        client(*call)
        slow.finish()
        assert writes("vm-data/b")
        assert client.get("VM", vm, "xenstore_data") == {"vm-data/a": "0", "vm-data/b": "1"}


def test_a_vm_with_a_tpm_does_not_start_with_a_bios(slow: World) -> None:
    """`platform:vtpm` makes one at the start. Snapshots have a copy, and it goes with its VM."""
    client = slow.one
    vm = client.vm()
    client("VM.add_to_platform", vm, "vtpm", "true")
    client("VM.start", vm, False, False)
    assert client.failure("VM.set_has_vendor_device", vm, True)[0] == "VM_BAD_POWER_STATE"
    client("VM.hard_shutdown", vm)
    assert client.failure("VM.start", vm, False, False)[0] == "NOT_IMPLEMENTED"
    assert client.failure("VTPM.create", vm, False) == ["VTPM_MAX_AMOUNT_REACHED", "1"]
    snapshot = client("VM.snapshot", vm, "with a TPM")
    client("VTPM.destroy", client.get("VM", vm, "VTPMs")[0])
    client("VM.revert", snapshot)
    assert [len(client.get("VM", each, "VTPMs")) for each in (vm, snapshot)] == [1, 1]
    for each in (snapshot, vm):
        client("VM.destroy", each)
    assert client("VTPM.get_all") == []


@pytest.mark.parametrize("firmware", ["bios", "uefi"])
def test_uefi_boots_the_installed_system_wherever_it_is(slow: World, firmware: str) -> None:
    """A BIOS boots the first disk."""
    client = slow.one
    vm = client.vm()
    client("VM.set_HVM_boot_params", vm, {"firmware": firmware})
    client("VM.start", vm, False, False)
    client("VM.hard_shutdown", vm)
    installed, first = client.disk_of(vm), client.vdi(client.shared_sr())
    client("VBD.set_userdevice", client.get("VM", vm, "VBDs")[0], "1")
    client.vbd(vm, first, userdevice="0")
    client("VM.start", vm, False, False)
    booted = client.get("VM_metrics", client.get("VM", vm, "metrics"), "other_config")[BOOT_DISK]
    assert booted == client.get("VDI", installed if firmware == "uefi" else first, "uuid")


def test_the_metadata_backup_is_known_by_its_name(slow: World) -> None:
    """A disk that is created or copied under that name gets the UUID that follows from its SR."""
    client = slow.one
    srs = client.shared_sr(), client.local_sr(client.hosts()[0])
    created = client.vdi(srs[0], name_label="Pool Metadata Backup")
    namespace = uuid.UUID("e93e0639-2bdb-4a59-8b46-352b3f408c19")
    for sr, vdi in zip(srs, (created, client("VDI.copy", created, srs[1])), strict=True):
        assert client.get("VDI", vdi, "uuid") == str(uuid.uuid5(namespace, client.get("SR", sr, "uuid")))


def test_a_disk_stays_in_use_after_it_was_read(slow: World) -> None:
    """`VDI.data_destroy` waits 4 seconds and fails, and a later call works."""
    client = slow.one
    vdi = client.vdi(client.shared_sr())
    client("VDI.enable_cbt", vdi)
    snapshot = client("VDI.snapshot", vdi)
    with transferring(client.pool, client.pool.master, client.pool.database.get("VDI", snapshot), None, write=False):
        began = slow.now
    assert client.failure("VDI.destroy", snapshot) == ["VDI_IN_USE", snapshot, "destroy"]
    assert client.failure("VDI.data_destroy", snapshot) == ["VDI_IN_USE", snapshot, "data_destroy"]
    assert slow.now - began == pytest.approx(4.0, abs=0.1)
    client("VDI.data_destroy", snapshot)


def test_unplugged_vbds_do_not_protect_a_disk(slow: World) -> None:
    """`VDI.destroy` takes the disk out of a halted VM."""
    client = slow.one
    vm = client.vm()
    client("VDI.destroy", client.disk_of(vm))
    assert not client.get("VM", vm, "VBDs")


def test_a_vhd_is_imported_in_one_pass() -> None:
    """Another order, a fixed image and a missing or damaged last footer are VDI_IO_ERROR."""

    def imported(content: bytes) -> None:
        reader = Reader(lambda *_: None, 4 * MIB, dynamic_only=True)
        reader.feed(content)
        reader.end()

    imported(vhd())
    for content in (*unstreamable_vhds().values(), bytes(MIB) + vhd()[-512:], vhd()[:-512], vhd()[:-1] + b"x"):
        with pytest.raises(Failure, match="VDI_IO_ERROR"):
            imported(content)
