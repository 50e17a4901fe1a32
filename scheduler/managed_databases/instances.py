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
    """`settings` are those of its configuration and its own. `host_name` and `address` are empty without their part.

    `features` are those of all images that its data has been on. Each later image must have them.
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
        return {**(self.configuration.settings if self.configuration else {}), **self.record.settings}

    def description(self, deleted_s: float = 0.0) -> RepositoryDescription:
        record = self.record
        copied = ("name", "engine", "version", "flavor", "size_bytes", "network_id", "allowed", "retention_days")
        fields = {name: getattr(record, name) for name in (*copied, "retention_set_s", "created_s")}
        fields |= {name: getattr(record, name) for name in ("size_bytes_max", "backup_every_hours", "test_every_days")}
        fields |= {"extensions": self.features.extensions, "libc": self.features.libc, "holes": record.report.holes}
        return RepositoryDescription(instance_id=record.id, settings=self.settings, deleted_s=deleted_s, **fields)


def read_instance(connection: Connection, record: DatabaseRecord) -> Instance:
    server = store.find(connection, ServerRecord, record.server_id)
    label = first_boot_of(connection, server).hostname if server else ""
    repository = store.find(connection, RepositoryRecord, record.id)
    # The image may be deleted, so the description remembers.
    features = described_features(repository.description) if repository else NO_FEATURES
    features = features.joined(image_features(connection, server.image_id if server else record.image_id))
    return Instance(
        record,
        repository,
        store.find(connection, DatabaseConfigurationRecord, record.configuration_id),
        store.find(connection, NetworkRecord, record.network_id),
        server,
        store.find(connection, VolumeRecord, record.volume_id),
        store.find(connection, PortRecord, record.port_id),
        store.find(connection, SecurityGroupRecord, record.group_id),
        store.find(connection, FloatingIpRecord, record.floating_id),
        label and f"{label}.{read_settings(connection).domain}",
        next((each.address for each in store.all_of(connection, AddressRecord, owner_id=record.port_id)), ""),
        features,
    )


def described_features(description: RepositoryDescription) -> Features:
    return Features(description.extensions, description.libc)


def image_features(connection: Connection, image_id: str) -> Features:
    image = store.find(connection, ImageRecord, image_id)
    return Features.of(image.properties) if image else NO_FEATURES


def find_instance(connection: Connection, instance_id: str) -> Instance | None:
    record = store.find(connection, DatabaseRecord, instance_id)
    return None if record is None else read_instance(connection, record)


def part_name(record: DatabaseRecord) -> str:
    """So that an application's server can have the name of its database."""
    return f"{record.name[:48]}-db"


def free_host_name(connection: Connection, record: DatabaseRecord) -> str:
    """Of two servers on a network with one host name, only the older is in its DNS."""
    wanted = hostname_for(part_name(record).replace(".", "-"))
    neighbours = {port.server_id for port in store.all_of(connection, PortRecord, network_id=record.network_id)}
    named = {each.id: each.hostname for each in store.find_all(connection, FirstBootRecord, neighbours)}
    names = store.names_of(connection, ServerRecord, neighbours)
    taken = {(named.get(key) or hostname_for(name)).partition(".")[0] for key, name in names.items()}
    return f"{wanted[:54]}-{record.id[-8:]}" if wanted in taken else wanted


def root_bytes(connection: Connection, image_id: str) -> int:
    image = store.get(connection, ImageRecord, image_id)
    return max(ROOT_BYTES, image.disk_bytes, image.min_disk_bytes)


def new_record(transaction: TransactionContext, instance_id: str, first: Add | None, **fields: Any) -> DatabaseRecord:
    """The record of a new instance, for the caller to store. Its secrets are stored here."""
    certificate, key = secrets.new_authority(instance_id)
    assert transaction.secrets is not None
    secrets.seal(transaction.connection, transaction.secrets, instance_id, secrets.InstanceSecrets(key, first))
    ids = {name: transaction.new_id() for name in (*PART_FIELDS, "operation_id")}
    times = {"created_s": transaction.now_s, "changed_s": transaction.now_s}
    return DatabaseRecord(
        id=instance_id,
        state=DatabaseState.BUILDING,
        certificate=certificate,
        generation=1,
        **{**ids, **times, **fields},
    )


def ask_for(transaction: TransactionContext, record: DatabaseRecord, **changes: Any) -> DatabaseRecord:
    """Record a change for the engine to carry out. One with a `state` is a new operation. The record is locked."""
    changes = {"generation": record.generation + 1, "changed_s": transaction.now_s, "fault": "", **changes}
    if "retention_days" in changes:
        changes["retention_set_s"] = transaction.now_s
    if "state" in changes:
        changes |= {"operation_id": transaction.new_id(), "stage": ""}
    store.change(transaction.connection, DatabaseRecord, record.id, **changes)
    return replace(record, **changes)
