"""Fills the benchmark's cloud.

The service creates the projects' networks and one server. While the cluster is down, that server's records, claims, VM
and disks are then multiplied. Building each would take ten minutes.
"""

from __future__ import annotations

import time
import uuid
from dataclasses import replace
from ipaddress import IPv4Address
from typing import Final

from sqlalchemy import Connection

from bench.controller.cloud import Cloud
from bench.controller.hosts import GIB
from bench.controller.site import ZONE_COUNT, HostState, SimulatedHosts
from bench.measure import say
from scheduler.claims.sql import SqlClaims
from scheduler.lifecycle.servers.new_server import BlockDevice, NewServer
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.networks.ports import NewNic, add_nics
from scheduler.placement.claim import Batch, Claim
from scheduler.records import store
from scheduler.records.schema import sqlite_url
from scheduler.records.types import ServerRecord, VolumeRecord
from scheduler.requests.images import CreateFlavor
from scheduler.requests.networks import CreateProjectNetwork
from scheduler.requests.servers import CreateServer
from scheduler.sql.database import open_engine

PROJECT_SIZE: Final = 100
"""Servers in each project. They share a network and its default security group."""
ORDER_COUNT: Final = 3
"""How many different start orders the servers have."""
NAME: Final = "bench"
"""Of the flavor, the image and each network."""
FIRST_ADDRESS: Final = IPv4Address("10.77.0.100")
DISK_BYTES: Final = 10 * GIB


def project_of(number: int) -> str:
    """The project of the server with this number."""
    return f"project-{number // PROJECT_SIZE}"


def new_server(name: str) -> CreateServer:
    """The request for a server with a port, a root disk and a volume. Its port gives it a config drive too."""
    volume = BlockDevice(size_bytes=DISK_BYTES, delete_with_server=True)
    nic = NewNic(NAME, default_group=True)
    return CreateServer(NewServer(name, project_of(0), NAME, NAME, storage="ring", cards=[nic], block_devices=[volume]))


def fill(cloud: Cloud, server_count: int) -> None:
    """Fill a new cloud that does not run."""
    cloud.is_filling = True
    with cloud:
        say("creating the networks and the first server")
        (image := cloud.folder / "image.raw").write_bytes(bytes(range(256)) * 4096)
        cloud.command("image", "create", NAME, str(image), "--format", "raw", "--project", project_of(0))
        cloud.send(CreateFlavor(NAME, 1024, 1, DISK_BYTES))
        for number in range(0, server_count, PROJECT_SIZE):
            cloud.send(CreateProjectNetwork(NAME, project_of(number), subnet=NewSubnet("10.77.0.0/24")))
        cloud.send(new_server("server-0"))
    cloud.is_filling = False
    say(f"multiplying it to {server_count:,}")
    site = SimulatedHosts.load(cloud.state_file)
    engine = open_engine(sqlite_url(cloud.database_file))
    copier = _Copier(site, SqlClaims(engine, time.time))
    for first in range(1, server_count, PROJECT_SIZE):
        with engine.begin() as connection:
            claims = [
                copier.add(connection, number) for number in range(first, min(first + PROJECT_SIZE, server_count))
            ]
        for pair in claims:
            copier.claims.commit(Batch(pair[0].owner, pair))
    engine.dispose()
    site.save(cloud.state_file)


class _Copier:
    """Copies the one server of a site. The copies go round the hosts, beginning after its own."""

    def __init__(self, site: SimulatedHosts, claims: SqlClaims) -> None:
        self._site, self.claims = site, claims
        home = next(host for host in site.hosts if host.vms)
        (self._vm,), self._first_host = home.vms.values(), home.number
        with claims.engine.begin() as connection:
            (self._server,) = store.all_of(connection, ServerRecord)
            (self._volume,) = store.all_of(connection, VolumeRecord)
        (self._server_claim,), (self._volume_claim,) = claims.of(self._server.id), claims.of(self._volume.id)

    def add(self, connection: Connection, number: int) -> tuple[Claim, Claim]:
        """Add the records, the VM and the disks. Returns the claims that are still to be made."""
        host = self._site.hosts[(self._first_host + number) % len(self._site.hosts)]
        name, project, copies = f"server-{number}", project_of(number), self._stores(host, number)
        server_id, vm_uuid, root_id, volume_id, volume_uuid = (_new_id() for _ in range(5))
        server = replace(self._server, id=server_id, name=name, project=project, disk_id=root_id, vm_uuid=vm_uuid)
        server = replace(server, host_id=host.uuid, created_s=time.time(), start_order=number // 7 % ORDER_COUNT)
        volume = replace(self._volume, id=volume_id, name=f"{name}-1", project=project, server_id=server_id)
        store.add(connection, server)
        store.add(connection, replace(volume, disk_uuid=volume_uuid))
        nic = NewNic(NAME, (str(FIRST_ADDRESS + number % PROJECT_SIZE),), default_group=True)
        (port,) = add_nics(connection, _new_id, server, [nic], ())

        new_ids = {self._server.id: server_id, self._server.disk_id: root_id, self._volume.id: volume_id}
        slots = []
        for slot in self._vm.slots:
            disk = self._site.disks[slot.disk_id]
            disk_id = next(slot.disk_id.replace(old, new) for old, new in new_ids.items() if old in slot.disk_id)
            disk = replace(disk, disk_id=disk_id, uuid=_new_id() if disk.server_id else volume_uuid, copies=copies)
            disk = replace(disk, name=disk.name.replace(self._server.name, name), holder=host.uuid)
            self._site.disks[disk_id] = replace(disk, server_id=disk.server_id and server_id, attached_to=server_id)
            slots.append(replace(slot, disk_id=disk_id))
        vm = replace(self._vm, server_id=server_id, uuid=vm_uuid, name=name, system_uuid=server_id, slots=tuple(slots))
        host.vms[server_id] = replace(vm, nics=(replace(vm.nics[0], mac=port.mac),))
        host.running.add(server_id)

        def copied(claim: Claim, owner: str, disk_id: str) -> Claim:
            share = claim.host and replace(claim.host, host_id=host.uuid)
            return Claim(owner, project, share, (replace(claim.disks[0], disk_id=disk_id, copies=copies),))

        return copied(self._server_claim, server_id, root_id), copied(self._volume_claim, volume_id, volume_id)

    def _stores(self, host: HostState, number: int) -> tuple[str, ...]:
        """Its own host's, and one in each other zone."""
        chosen = [host]
        for zone in {(1, 1 + index) for index in range(ZONE_COUNT)} - {host.zone}:
            others = [each for each in self._site.hosts if each.zone == zone]
            chosen.append(others[(number + number // len(self._site.hosts)) % len(others)])
        return tuple(sorted(each.sr for each in chosen))


def _new_id() -> str:
    return str(uuid.uuid4())
