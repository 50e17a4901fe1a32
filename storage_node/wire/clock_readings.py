"""Reads the wall clocks of a cluster's machines, for `MajorityTime`.

A server answers a ping with its wall clock, in a field that older clients ignore. An older server leaves that field 0, but
tells its clock to whoever locks an object. So it is asked for a lock of no duration on a name that no client can use.

Each machine is asked through one of its devices every INTERVAL_S. It is asked sooner when this machine's clock is set, and
when it has not been read yet.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import trio

from storage_node.cluster_time import ROUND_TRIP_US_MAX, TOLERANCE_US, MajorityTime
from storage_node.polling import next_poll, next_poll_s
from storage_node.wire.client import DeviceClient
from storage_node.wire.fields import Ping
from storage_node.wire.operations import HASH_BYTES, LockObject, Status

INTERVAL_S: Final = 10.0
_POLL_S: Final = 1.0
_LOCK: Final = LockObject(b"\xc1" * HASH_BYTES, b"/.ringstead/\x00clock/reading", 1, 0)

Machines = Mapping[str, Sequence[DeviceClient]]
"""The clients of each machine's devices, by the machine's address."""


async def follow_clocks(
    time: MajorityTime, machines: Callable[[], Machines], task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Keep `time` supplied with readings until cancelled. Started after the first round."""
    read = await read_clocks(time, machines())
    task_status.started()
    while True:
        due_s, own_offset_us = next_poll_s(INTERVAL_S), time.own_offset_us()
        while trio.current_time() < due_s:
            await next_poll(_POLL_S)
            if abs(time.own_offset_us() - own_offset_us) > TOLERANCE_US:
                break
            if any(name not in read and _connected(clients) for name, clients in machines().items()):
                break
        read = await read_clocks(time, machines())


async def read_clocks(time: MajorityTime, machines: Machines) -> set[str]:
    """Read all machines at once. Returns those that answered, whether or not they told the time."""
    answered: set[str] = set()

    async def read(machine: str, clients: Sequence[DeviceClient]) -> None:
        for client in clients:
            asked_us = time.monotonic_us()
            pong = await client.call(Ping())
            if pong.status != Status.APPLIED:
                continue
            answered.add(machine)
            wall_us = pong.timestamp
            if not wall_us:
                asked_us = time.monotonic_us()
                locked = await client.call(_LOCK)
                wall_us = locked.timestamp if locked.status == Status.APPLIED else 0
            if time.note(machine, wall_us, asked_us):
                return

    with trio.move_on_after(ROUND_TRIP_US_MAX / 1e6):
        async with trio.open_nursery() as nursery:
            for machine, clients in machines.items():
                nursery.start_soon(read, machine, _connected(clients))
    time.conclude(machines)
    return answered


def _connected(clients: Sequence[DeviceClient]) -> list[DeviceClient]:
    return [client for client in clients if client.connected]
