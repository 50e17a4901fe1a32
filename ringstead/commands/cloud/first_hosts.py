"""What `ringstead up --hypervisor libvirt` asks of its controller: `python -m ringstead.commands.cloud.first_hosts DATA`.

It waits for the hosts and the storage `ring`, gives them their shared storage once, and removes the simulated pools of a
cluster that had some. It prints one JSON object: `notes` for the operator, and whether pools are still `simulated`.
"""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringstead.commands.cloud.client import Controller
from ringstead.errors import RingsteadError
from ringstead.one_machine.hosts.folder import SHARED_INSIDE, HostsFolder
from ringstead.one_machine.layout import DataDirectory, Shape, is_simulated, load_shape
from ringstead_common.waiting import polls
from scheduler.answers.pools import PoolDetails
from scheduler.drivers.replication import COPIES, RING_SR
from scheduler.drivers.storage import StorageKind, StorageSpec
from scheduler.drivers.table import is_own_nodes
from scheduler.requests.hosts import DisableHost, ListHosts
from scheduler.requests.pools import ListPools, RemovePool
from scheduler.requests.storage import AddStorage
from storage_node.device.files.old_format import format_of
from storage_node.errors import DeviceError

WAIT_S: Final = 180.0
POLL_S: Final = 0.3
RING_WAIT_S: Final = 30.0
RING_FORMAT: Final = 4


def _await_hosts(controller: Controller, count: int) -> PoolDetails:
    """Wait until `count` hosts of the cluster's own pool answer, and return that pool. Raises RingsteadError."""
    for _ in polls(WAIT_S, POLL_S):
        for pool in controller.send(ListPools(), typed=True):
            if is_own_nodes(pool.record.url) and pool.inventory is not None:
                known_ids = {host.id for host in controller.send(ListHosts(), typed=True)}
                ready = [host for host in pool.inventory.hosts if host.live and host.uuid in known_ids]
                if len(ready) >= count:
                    return pool
    raise RingsteadError(f"not all hosts answer after {WAIT_S:.0f} s; logs/controller.log says why")


def _await_ring(controller: Controller, directory: DataDirectory, pool: PoolDetails) -> list[str]:
    """Wait until all hosts have the storage `ring`, if this cluster can have it. Returns notes for the operator."""
    assert pool.inventory is not None
    hosts = pool.inventory.hosts
    if len({host.zone for host in hosts}) < COPIES:
        return []
    for device in directory.devices_dir.iterdir():
        with suppress(DeviceError, OSError):  # `status` reports such a device
            if format_of(device) < RING_FORMAT:
                return []
    for _ in polls(RING_WAIT_S, POLL_S):
        for each in controller.send(ListPools(), typed=True):
            srs = each.inventory.srs if each.inventory else ()
            if any(sr.uuid == RING_SR and len(sr.hosts) == len(hosts) for sr in srs):
                return []
    return ["the storage `ring` is not ready yet; `ringstead status` says why"]


def _add_shared_storage(controller: Controller, folder: HostsFolder, pool: PoolDetails) -> None:
    """Give the hosts the storage `shared`. A file records that it was done, so that the operator can remove it."""
    assert pool.inventory is not None
    added = folder.path / "shared.added"
    if folder.is_session or added.exists():
        return
    if not any(sr.name == "shared" for sr in pool.inventory.srs):
        controller.send(AddStorage(StorageSpec("shared", StorageKind.SHARED, path=str(SHARED_INSIDE))), typed=True)
    added.touch()


def _remove_simulated(controller: Controller, shape: Shape) -> list[str]:
    """Remove the simulated pools. Those that hold something stay, with their hosts disabled; return their names."""
    staying = []
    for pool in controller.send(ListPools(), typed=True):
        if is_simulated(shape, pool.record.url):
            try:
                controller.send(RemovePool(pool.name), typed=True)
            except RingsteadError:
                staying.append(pool.name)
    for host in controller.send(ListHosts(), typed=True):
        if host.pool in staying and host.state != "disabled":
            controller.send(DisableHost(host.id))
    return staying


def prepare(data: Path) -> dict[str, object]:
    """Get the hosts ready, and return what the program prints. Raises RingsteadError."""
    controller = Controller(data, None)
    folder = HostsFolder(data)
    pool = _await_hosts(controller, len(folder.numbers))
    assert pool.inventory is not None
    _add_shared_storage(controller, folder, pool)
    staying = _remove_simulated(controller, load_shape(DataDirectory(data)))
    notes = []
    if staying:
        notes.append(f"the simulated pools {', '.join(staying)} stay until their servers and volumes are deleted")
    notes += _await_ring(controller, DataDirectory(data), pool)
    if any(host.hypervisor == "emulation" for host in pool.inventory.hosts):
        notes.append("KVM cannot be used here, so guests are emulated, which is slow")
    return {"notes": notes, "simulated": bool(staying)}


if __name__ == "__main__":
    try:
        print(json.dumps(prepare(Path(sys.argv[1]))))
    except RingsteadError as error:
        sys.exit(str(error))
