"""Chooses the data format of a device that is opened for the first time.

Problem: a release can't open a device of a later format. A disk that is added or emptied during an upgrade must not take
away the way back. But its empty directory looks the same as one of a new cluster.

Idea: ask the other devices, those beside it and those of other nodes. It gets the newest format that at least half of
those that answer have reached, and at least format 2. Half, because a retired device's directory may be left over, or one
device may have guessed wrong.

Neither wrong guess harms data. An old format in a finished cluster turns the newer features off until `upgrade finish` is
run again. A new format in an unfinished one may refuse the earlier release's services, and the device must be emptied
before its own node can go back.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from ringstead.errors import RingsteadError
from ringstead.processes.sockets import tcp_address
from ringstead.settings.cluster_key import is_copy, load_wire_key
from ringstead.settings.config import StorageConfig
from ringstead.settings.wire_tls import client_context
from storage_node.device.files.old_format import FORMAT, format_of, format_of_protocol, is_unused
from storage_node.errors import DeviceError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from ring.topology import Device

ASKED_MAX: Final = 32
ASK_TIMEOUT_S: Final = 3.0


def first_format(config: StorageConfig) -> int:
    """The format for a new device of this node. Blocks for up to ASK_TIMEOUT_S."""
    formats = _formats_here(config) + _formats_elsewhere(config)
    return max(2, sorted(formats)[len(formats) // 2]) if formats else FORMAT


def _formats_here(config: StorageConfig) -> list[int]:
    formats = []
    for path in config.devices_dir.iterdir():
        with suppress(DeviceError, OSError):
            if not is_unused(path):
                formats.append(format_of(path))
    return formats


def _formats_elsewhere(config: StorageConfig) -> list[int]:
    """Return the data formats of a sample of other nodes' devices; none if there are no others, or none answers."""
    node = config.listen.rpartition(":")[0].strip("[]") or config.node
    # The devices of `ringstead up` are all here, and its processes need not load the ring. A copy reaches no other node.
    if (config.listen and node.startswith("127.")) or is_copy(config.cluster_key_file):
        return []
    from ringstead.rings.in_force import load_generations

    try:
        ring = load_generations(config.ring_file).newest
    except RingsteadError:
        return []
    others = [device for device in ring.devices if device and device.kind == "disk" and device.node != node]
    with ThreadPoolExecutor(1) as thread:  # the caller's thread may run an event loop
        return thread.submit(trio.run, _ask, config, others[:: len(others) // ASKED_MAX + 1]).result()


async def _ask(config: StorageConfig, devices: Sequence[Device]) -> list[int]:
    """Connect to these devices at once, and return the data format of each that answers in time."""
    from storage_node.wire.client import DeviceClient

    key, context = load_wire_key(config.cluster_key_file), client_context(config.cluster_key_file)
    formats = []

    async def ask_one(device: Device) -> None:
        client = DeviceClient(tcp_address(device.node, device.port), device.name, key, ssl_context=context)
        async with trio.open_nursery() as connection:
            await connection.start(client.run)
            if client.agreed is not None:
                formats.append(format_of_protocol(client.agreed.version))
            connection.cancel_scope.cancel()

    with trio.move_on_after(ASK_TIMEOUT_S):
        async with trio.open_nursery() as nursery:
            for device in devices:
                nursery.start_soon(ask_one, device)
    return formats
