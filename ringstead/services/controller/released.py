"""What earlier versions offered in `desk`, `pool_desk`, `views` and the `*_api` modules, for programs that import it: the
same names and arguments, on top of the cloud service. Nothing here is used by Ringstead itself."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from sqlalchemy import Connection

from ringstead.processes.control import Answer, Operation
from ringstead.services.controller import answers, control_api, wire
from ringstead.services.controller.answers import plain
from ringstead.services.controller.control_api import control_operations, may
from ringstead.services.controller.old_messages import compute, reading
from ringstead.services.controller.old_messages.backups import backup_readers
from ringstead.services.controller.old_messages.networks import network_readers, new_nic
from ringstead.services.controller.old_messages.reading import Message, Reader, Serve
from ringstead.services.controller.old_messages.storage import storage_readers
from scheduler.answers.pools import PoolDetails
from scheduler.images.library import ImageLibrary
from scheduler.lifecycle.controller import Controller
from scheduler.lifecycle.servers.new_server import NewServer
from scheduler.placement.moves import MovePlan
from scheduler.placement.resources import Zone
from scheduler.pools.links import PoolLink
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import FlavorRecord, PoolRecord, ServerRecord, TaskRecord, VolumeRecord
from scheduler.service.infrastructure.evacuation import levelling_of
from scheduler.service.server_details import server_details
from scheduler.service.service import CloudService, Connect
from scheduler.service.volume.volumes import volume_details
from scheduler.transactions.operations import check_id, known_zone

__all__ = ["Connect", "new_nic", "plain"]

Request = Message
View = dict[str, Any]

# ------------------------------------------------------------------------------------------------------ desk and pool_desk

_OF_CLOUD_DESK = ("pool.", "host.", "az.", "zone.", "quota.", "reconcile", "statistics")


class ServerDesk:
    """Operations on what servers and volumes are made of."""

    def __init__(self, controller: Controller, images: ImageLibrary) -> None:
        def connect(record: PoolRecord, password: str) -> Any:
            raise ValueError(f"pool {record.name} is not added here")

        self._cloud = CloudService(controller, images, PoolSecrets(b""), connect, may)

    def operations(self) -> dict[str, Operation]:
        found = control_operations(self._cloud)
        return {
            name: operation
            for name, operation in found.items()
            if not name.startswith((*_OF_CLOUD_DESK, wire.OPERATION))
        }


class CloudDesk:
    """Operations on pools, hosts, zones and what is claimed of them."""

    def __init__(self, controller: Controller, secrets: PoolSecrets, connect: Connect) -> None:
        self._cloud = CloudService(controller, controller.tools.images, secrets, connect, may)

    def operations(self) -> dict[str, Operation]:
        found = control_operations(self._cloud)
        return {name: operation for name, operation in found.items() if name.startswith(_OF_CLOUD_DESK)}


def guarded(operation: Callable[[Request], Awaitable[Answer]]) -> Operation:
    """An operation whose explained failures are answers."""
    return control_api.explained(operation)


def project_of(request: Request) -> str:
    return reading.project(request)


def asked_zone(connection: Connection, request: Request, key: str = "zone") -> str:
    """The zone that a request names, as it is written everywhere; empty for none. RequestError where no pool is."""
    return known_zone(connection, str(request.get(key) or ""))


def new_server_of(request: Request) -> NewServer:
    """What a request for a server says. RequestError."""
    wanted = compute.new_server(request)
    check_id(wanted.id)
    return wanted


def zone_of(record: PoolRecord) -> Zone:
    return (record.region, record.zone)


# ------------------------------------------------------------------------------------------------------------------ views


def task_view(task: TaskRecord) -> View:
    """A task, without its lease and what it keeps in mind."""
    return answers.task(task)


def server_view(connection: Connection, server: ServerRecord) -> View:
    """A server with the names of where it is, its volumes, and the work on it."""
    return answers.server(server_details(connection, server))


def volume_view(connection: Connection, volume: VolumeRecord) -> View:
    return answers.volume(volume_details(connection, volume))


def pool_view(record: PoolRecord, link: PoolLink | None) -> View:
    """A pool: no password, and of a certificate only how it is verified."""
    return answers.pool(PoolDetails.of(record, link))


def flavor_view(flavor: FlavorRecord) -> View:
    return plain(flavor)


def usage_view(memory_mib: int, limit_mib: int, vcpus: int, vcpu_limit: int) -> Mapping[str, int]:
    return {"memory_mib": memory_mib, "memory_limit_mib": limit_mib, "vcpus": vcpus, "vcpu_limit": vcpu_limit}


def plan_view(connection: Connection, plan: MovePlan, host_names: Mapping[str, str]) -> View:
    """Moves in the order of their waves, and what share of each host is claimed before and after them."""
    found = answers.levelling(levelling_of(connection, plan, host_names))
    del found["task"]
    return found


# ------------------------------------------------------------------------------------- backup_api, network_api, storage_api


def backup_operations(serve: Serve) -> dict[str, Operation]:
    return _served(serve, backup_readers())


def network_operations(serve: Serve) -> dict[str, Operation]:
    return _served(serve, network_readers())


def storage_operations(serve: Serve) -> dict[str, Operation]:
    return _served(serve, storage_readers())


def _served(serve: Serve, readers: Mapping[str, Reader]) -> dict[str, Operation]:
    async def operation(read: Reader, message: Message) -> Answer:
        request = read(message)
        return await serve(lambda _: request, answers.WRITERS[type(request)])(message)

    return {name: control_api.explained(partial(operation, read)) for name, read in readers.items()}
