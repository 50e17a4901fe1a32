"""The records of a server that is imported from another hypervisor's export.

The usual build makes it with blank disks, so placement, quotas and rollback are the usual ones. It then stays `building`,
without a task, until its host has the whole file. Every release refuses to start, change or back up such a server.

Rejected: a task that waits for the file. It would hold a worker for hours, and could not go on without its client.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.drivers.imports import ImportState, import_verbs
from scheduler.drivers.limits import check_disk_bytes
from scheduler.errors import RequestError
from scheduler.placement.request import MEMORY_MIB_MAX, VCPUS_MAX
from scheduler.pools.links import Pools
from scheduler.records import store
from scheduler.records.types import Firmware, FlavorRecord, ServerOptions, ServerRecord, ServerState
from scheduler.server_import.devices import hardware_for
from scheduler.server_import.machine import Machine
from scheduler.tasks import tasks
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, WrongStateForThis, check_name, check_zone

NO_NETWORK: Final = "none"
_FRESH_FIRMWARE: Final = (
    "the file's UEFI variables or TPM state were unusable, so the server has new ones and stays off"
)


@dataclass(frozen=True)
class NewImport:
    """What an import is asked with. `flavor`, `disk_bus` and `nic_model` replace what the file says."""

    name: str
    project: str
    zone: str = ""
    storage: str = ""
    flavor: str = ""
    networks: Mapping[str, str] = field(default_factory=dict)
    """Ours, or NO_NETWORK, by the source's name. The key "" stands for all others."""
    security_groups: tuple[str, ...] = ()
    keep_macs: bool = False
    disk_bus: str = ""
    nic_model: str = ""

    def key(self, machine: Machine) -> str:
        """Return a digest of this import, which is the same for a repetition: see `ServerOptions.importing`."""
        parts = replace(self, networks=dict(sorted(self.networks.items()))), machine.fingerprint
        return hashlib.sha256(repr(parts).encode()).hexdigest()


def begun(transaction: TransactionContext, wanted: NewImport, machine: Machine) -> ServerRecord | None:
    """The server of an earlier attempt; None if the name is free. NameTaken, WrongStateForThis."""
    for server in store.all_of(transaction.connection, ServerRecord, name=wanted.name, project=wanted.project):
        if not server.options.importing:
            raise store.NameTaken(
                f"there is a server {server.name!r} already; if it is from this file, it is complete, otherwise choose "
                "another name"
            )
        if server.state in (ServerState.ERROR, ServerState.DELETING):
            raise WrongStateForThis(f"an earlier import of {server.name} has failed; import it once that is deleted")
        if server.options.importing != wanted.key(machine):
            raise store.NameTaken(
                f"the import of {server.name} was begun with another file or other options; repeat that one, or delete "
                "the server"
            )
        transaction.not_locked(server)
        return server
    return None


def new_server(transaction: TransactionContext, wanted: NewImport, machine: Machine, *, id_: str = "") -> ServerRecord:
    """The record that the server would have. RequestError, NoSuchRecord."""
    if not machine.disks:
        raise RequestError("the file holds no disk")
    root_bytes, *further = (check_disk_bytes(max(disk.size_bytes, 1 << 20)) for disk in machine.disks)
    flavor = FlavorRecord("", "", machine.memory_mib, machine.vcpus, 0)
    if wanted.flavor:
        flavor = references.find_flavor(
            transaction.connection, wanted.flavor, None if transaction.by_admin else wanted.project
        )
    if flavor.ephemeral_bytes or flavor.swap_bytes:
        raise RequestError(
            f"an imported server has only the file's disks, and flavor {flavor.name} adds some; name another"
        )
    if not (0 < flavor.memory_mib <= MEMORY_MIB_MAX and 0 < flavor.vcpus <= VCPUS_MAX):
        raise RequestError(f"the file gives {flavor.vcpus} vCPUs and {flavor.memory_mib} MiB of memory; name a flavor")
    hardware = hardware_for(machine, wanted.disk_bus, wanted.nic_model)
    options = ServerOptions(
        required_traits=flavor.required_traits,
        forbidden_traits=flavor.forbidden_traits,
        required_tags=flavor.required_tags,
        storage=transaction.checked_storage(wanted.storage),
        data_disk_bytes=tuple(further),
        hardware=hardware,
        chosen_hardware=hardware,
        importing=wanted.key(machine),
    )
    return ServerRecord(
        id_ or transaction.new_id(),
        check_name("server", wanted.name),
        check_name("project", wanted.project),
        ServerState.BUILDING,
        flavor.memory_mib,
        flavor.vcpus,
        root_bytes,
        transaction.new_id(),
        flavor.name,
        transaction.now_s,
        zone=check_zone(transaction, wanted.zone),
        options=options.noting(flavor),
        firmware=Firmware(machine.firmware),
        creator=transaction.user,
    )


def finish(connection: Connection, server_id: str, state: ImportState) -> None:
    """Make a server whose host has the whole file a usual one, unless a task works on it."""
    assert state.is_done
    server = store.find(connection, ServerRecord, server_id, lock=True)
    if server is None or server.state in (ServerState.ERROR, ServerState.DELETING):
        return
    if server.options.importing and tasks.open_task(connection, server_id) is None:
        options = replace(server.options, importing="")
        fault = _FRESH_FIRMWARE if state is ImportState.DISKS_ONLY else ""
        store.change(connection, ServerRecord, server_id, state=ServerState.STOPPED, options=options, fault=fault)


def target_of(wanted: NewImport, source: str) -> str:
    """Return our network for one of the source's; empty for the default."""
    return wanted.networks.get(source) or wanted.networks.get("", "")


def check_networks(wanted: NewImport, machine: Machine) -> None:
    """Raise RequestError if a mapping has no use, or if networks that were apart would all become the default one."""
    if unknown := wanted.networks.keys() - {"", *machine.networks}:
        known = ", ".join(map(repr, machine.networks)) or "none"
        raise RequestError(f"the VM has no network {short(min(unknown))!r}; it has {known}")
    if len(unmapped := [each for each in machine.networks if not target_of(wanted, each)]) > 1:
        raise RequestError(f"the VM is on several networks; map each, as in --network '{unmapped[0]}=NETWORK'")


def importing_hosts(pools: Pools) -> frozenset[str]:
    """The hosts that can import. WrongStateForThis if there is none."""
    links = [link for link in pools.links.values() if import_verbs(link.hypervisor)]
    found = frozenset(
        host.uuid for link in links if link.inventory for host in link.inventory.hosts if host.machine_types
    )
    if not found:
        raise WrongStateForThis(
            "an import needs a libvirt host with QEMU that runs this release; see `ringstead host list`"
        )
    return found
