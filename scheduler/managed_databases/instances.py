"""An instance with its parts, as one transaction sees them; and the records of a new instance."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Final

from sqlalchemy import Connection

from scheduler.first_boot.guest import hostname_for
from scheduler.first_boot.servers import first_boot_of
from scheduler.managed_databases import secrets
from scheduler.managed_databases.guest_protocol import Add
from scheduler.managed_databases.image.features import NO_FEATURES, Features
from scheduler.networks.guest_services import read_settings
from scheduler.records import store
from scheduler.records.applications.databases import (
    DatabaseConfigurationRecord,
    DatabaseRecord,
    DatabaseState,
    RepositoryDescription,
    RepositoryRecord,
)
from scheduler.records.compute.first_boot import FirstBootRecord
from scheduler.records.key_marks import present_mark
from scheduler.records.network.networks import (
    AddressRecord,
    FloatingIpRecord,
    NetworkRecord,
    PortRecord,
    SecurityGroupRecord,
)
from scheduler.records.types import ImageRecord, ServerRecord, VolumeRecord
from scheduler.transactions.operations import TransactionContext

ROOT_BYTES: Final = 1 << 30
"""The root disk holds only the image, whatever the flavor offers."""
PART_FIELDS: Final = ("server_id", "volume_id", "port_id", "group_id", "floating_id")


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance's record, with the records of those parts that exist.

    `host_name` and `address` are empty without their part. `features` are those of all images that its data has been on.
    Each later image must have them.
    """

    record: DatabaseRecord
    repository: RepositoryRecord | None
    configuration: DatabaseConfigurationRecord | None
    network: NetworkRecord | None
    server: ServerRecord | None
    volume: VolumeRecord | None
    port: PortRecord | None
    group: SecurityGroupRecord | None
    floating: FloatingIpRecord | None
    host_name: str
    address: str
    features: Features

    @property
    def settings(self) -> dict[str, str]:
        """The settings of its configuration, overridden by its own."""
        shared = self.configuration.settings if self.configuration else {}
        return {**shared, **self.record.settings}

    def description(self, deleted_s: float = 0.0) -> RepositoryDescription:
        """Return what a restore needs to know of the instance, to be stored with its backups."""
        record = self.record
        return RepositoryDescription(
            instance_id=record.id,
            name=record.name,
            engine=record.engine,
            version=record.version,
            flavor=record.flavor,
            size_bytes=record.size_bytes,
            size_bytes_max=record.size_bytes_max,
            network_id=record.network_id,
            allowed=record.allowed,
            settings=self.settings,
            retention_days=record.retention_days,
            retention_set_s=record.retention_set_s,
            backup_every_hours=record.backup_every_hours,
            test_every_days=record.test_every_days,
            created_s=record.created_s,
            deleted_s=deleted_s,
            extensions=self.features.extensions,
            libc=self.features.libc,
            holes=record.report.holes,
        )


def read_instance(connection: Connection, record: DatabaseRecord) -> Instance:
    """Read the records of an instance's parts, repository and configuration."""
    server = store.find(connection, ServerRecord, record.server_id)
    label = first_boot_of(connection, server).hostname if server else ""
    repository = store.find(connection, RepositoryRecord, record.id)
    # The image may be deleted, so the description remembers.
    earlier_features = described_features(repository.description) if repository else NO_FEATURES
    image_id = server.image_id if server else record.image_id
    features = earlier_features.joined(image_features(connection, image_id))
    return Instance(
        record=record,
        repository=repository,
        configuration=store.find(connection, DatabaseConfigurationRecord, record.configuration_id),
        network=store.find(connection, NetworkRecord, record.network_id),
        server=server,
        volume=store.find(connection, VolumeRecord, record.volume_id),
        port=store.find(connection, PortRecord, record.port_id),
        group=store.find(connection, SecurityGroupRecord, record.group_id),
        floating=store.find(connection, FloatingIpRecord, record.floating_id),
        host_name=f"{label}.{read_settings(connection).domain}" if label else "",
        address=_port_address(connection, record.port_id),
        features=features,
    )


def _port_address(connection: Connection, port_id: str) -> str:
    """Return a port's first address. Empty if it has none."""
    addresses = store.all_of(connection, AddressRecord, owner_id=port_id)
    return addresses[0].address if addresses else ""


def described_features(description: RepositoryDescription) -> Features:
    """Return the features that an image needs to restore the backups with this description."""
    return Features(description.extensions, description.libc)


def image_features(connection: Connection, image_id: str) -> Features:
    """Return the features of an image. One that is deleted has none."""
    image = store.find(connection, ImageRecord, image_id)
    return Features.of(image.properties) if image else NO_FEATURES


def find_instance(connection: Connection, instance_id: str) -> Instance | None:
    """Return the instance of this id with its parts, or None."""
    record = store.find(connection, DatabaseRecord, instance_id)
    return None if record is None else read_instance(connection, record)


def part_name(record: DatabaseRecord) -> str:
    """Return the name of an instance's parts. It ends in `-db`, so that an application's server can have the bare name."""
    return f"{record.name[:48]}-db"


def free_host_name(connection: Connection, record: DatabaseRecord) -> str:
    """Return a host name for the instance's server. If one on its network has the usual name, the id's end is appended.

    Of two servers on a network with one host name, only the older is in its DNS.
    """
    wanted = hostname_for(part_name(record).replace(".", "-"))
    neighbours = {port.server_id for port in store.all_of(connection, PortRecord, network_id=record.network_id)}
    chosen_names = {each.id: each.hostname for each in store.find_all(connection, FirstBootRecord, neighbours)}
    taken = set()
    for server_id, name in store.names_of(connection, ServerRecord, neighbours).items():
        host_name = chosen_names.get(server_id) or hostname_for(name)
        taken.add(host_name.partition(".")[0])
    return f"{wanted[:54]}-{record.id[-8:]}" if wanted in taken else wanted


def root_bytes(connection: Connection, image_id: str) -> int:
    """Return the size of the root disk of an instance with this image."""
    image = store.get(connection, ImageRecord, image_id)
    return max(ROOT_BYTES, image.disk_bytes, image.min_disk_bytes)


def new_record(transaction: TransactionContext, instance_id: str, first: Add | None, **fields: Any) -> DatabaseRecord:
    """Return the record of a new instance, with ids for its parts, for the caller to store.

    Its secrets are made and stored here. They include `first`, the databases and users that it starts with.
    """
    certificate, key = secrets.new_authority(instance_id)
    assert transaction.secrets is not None
    made = secrets.InstanceSecrets(key, first, key_mark=present_mark(transaction.secrets.keys()))
    secrets.seal(transaction.connection, transaction.secrets, instance_id, made)
    ids = {name: transaction.new_id() for name in (*PART_FIELDS, "operation_id")}
    times = {"created_s": transaction.now_s, "changed_s": transaction.now_s}
    return DatabaseRecord(
        id=instance_id,
        state=DatabaseState.BUILDING,
        certificate=certificate,
        generation=1,
        **{**ids, **times, **fields},
    )


def record_change(transaction: TransactionContext, record: DatabaseRecord, **changes: Any) -> DatabaseRecord:
    """Record a change for the engine to carry out, and return the changed record. The caller has locked the record.

    A change of `state` is a new operation.
    """
    changes = {"generation": record.generation + 1, "changed_s": transaction.now_s, "fault": "", **changes}
    if "retention_days" in changes:
        changes["retention_set_s"] = transaction.now_s
    if "state" in changes:
        changes |= {"operation_id": transaction.new_id(), "stage": ""}
    store.change(transaction.connection, DatabaseRecord, record.id, **changes)
    return replace(record, **changes)
