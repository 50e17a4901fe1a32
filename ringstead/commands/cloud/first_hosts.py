"""What `ringstead up --hypervisor libvirt` asks of its controller: `python -m ringstead.commands.cloud.first_hosts DATA`.

It waits for the hosts and the storage `ring`, gives them their shared storage once, and removes the simulated pools of a
cluster that had some. It prints one JSON object: `notes` for the operator, and whether pools are still `simulated`.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from ringstead.commands.cloud.client import Controller
from ringstead.errors import RingsteadError
from ringstead.one_machine.hosts.folder import SHARED_INSIDE, HostsFolder
from ringstead.one_machine.layout import DataDirectory, Shape, is_simulated, load_shape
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
    """The pool, once all its hosts answer. Raises RingsteadError."""
    deadline = time.monotonic() + WAIT_S
    while time.monotonic() < deadline:
        for pool in controller.send(ListPools(), typed=True):
            if is_own_nodes(pool.record.url) and pool.inventory is not None:
                placed = {host.id for host in controller.send(ListHosts(), typed=True)}
                if sum(host.live and host.uuid in placed for host in pool.inventory.hosts) >= count:
                    return pool
        threading.Event().wait(POLL_S)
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
    deadline = time.monotonic() + RING_WAIT_S
    while time.monotonic() < deadline:
        srs = [sr for each in controller.send(ListPools(), typed=True) if each.inventory for sr in each.inventory.srs]
        if any(sr.uuid == RING_SR and len(sr.hosts) == len(hosts) for sr in srs):
            return []
        threading.Event().wait(POLL_S)
    return ["the storage `ring` is not ready yet; `ringstead status` says why"]


def _add_shared_storage(controller: Controller, folder: HostsFolder, pool: PoolDetails) -> None:
    """Only once, so that the operator can remove it."""
    assert pool.inventory is not None
    if folder.is_session or (added := folder.path / "shared.added").exists():
        return
    if not any(sr.name == "shared" for sr in pool.inventory.srs):
        controller.send(AddStorage(StorageSpec("shared", StorageKind.SHARED, path=str(SHARED_INSIDE))), typed=True)
    added.touch()


def _remove_simulated(controller: Controller, shape: Shape) -> list[str]:
    """The names of the pools that stay, because they hold something. They take no new servers."""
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
    """What the program prints. Raises RingsteadError."""
    controller, folder = Controller(data, None), HostsFolder(data)
    pool = _await_hosts(controller, len(folder.numbers))
    assert pool.inventory is not None
    _add_shared_storage(controller, folder, pool)
    staying = _remove_simulated(controller, load_shape(DataDirectory(data)))
    notes = [f"the simulated pools {', '.join(staying)} stay until their servers and volumes are deleted"] * bool(
        staying
    )
    notes += _await_ring(controller, DataDirectory(data), pool)
    if any(host.hypervisor == "emulation" for host in pool.inventory.hosts):
        notes.append("KVM cannot be used here, so guests are emulated, which is slow")
    return {"notes": notes, "simulated": bool(staying)}


if __name__ == "__main__":
    try:
        print(json.dumps(prepare(Path(sys.argv[1]))))
    except RingsteadError as error:
        sys.exit(str(error))
