"""First boot in a server's life: checked and recorded with the request, made into a disk when the server is built.

A server gets a config drive only if there is something to tell it: a host name, keys, user data, a static address or a
second card. Other guests, such as appliances that are configured already, see no extra disk.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from sqlalchemy import Connection

from scheduler.drivers.hypervisor import DiskSpec
from scheduler.errors import RequestError
from scheduler.first_boot.drive import DRIVE_BYTES, drive_pieces
from scheduler.first_boot.guest import Guest, GuestInterface, check_hostname, hostname_for
from scheduler.first_boot.keys import KEYS_MAX, TEXT_BYTES_MAX, public_keys
from scheduler.formats.public_names import zone_label
from scheduler.placement.resources import zone_name
from scheduler.records import store
from scheduler.records.compute.first_boot import FirstBootRecord, KeyPairRecord
from scheduler.records.disk_ids import Companion, FlavorDisk
from scheduler.records.infrastructure.zones import ReportedZonesRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import PoolRecord, ServerRecord
from scheduler.transactions import references

PENDING_SUFFIX: Final = "-pending"
CERTIFICATES_MAX: Final = 4
PASSWORD_CHARACTERS_MAX: Final = 127
"""The most that Windows takes."""


@dataclass(frozen=True, slots=True)
class FirstBoot:
    """What a request wants the guest to be told.

    hostname      empty: derived from the server's name
    key_pairs     names of the project's key pairs
    public_keys   further keys, as text
    password      of the guest's usual account
    no_keys, no_user_data   in a rebuild: remove what the server had
    """

    hostname: str = ""
    key_pairs: tuple[str, ...] = ()
    public_keys: tuple[str, ...] = ()
    user_data: bytes = field(default=b"", repr=False)
    password: str = field(default="", repr=False)
    no_keys: bool = False
    no_user_data: bool = False


def first_boot_of(connection: Connection, server: ServerRecord) -> FirstBootRecord:
    """What is recorded for a server, or the defaults."""
    known = store.find(connection, FirstBootRecord, server.id)
    return known or FirstBootRecord(server.id, server.id, hostname_for(server.name))


def record_first_boot(
    connection: Connection, server: ServerRecord, wanted: FirstBoot, secrets: PoolSecrets | None = None
) -> None:
    """Check and store it for a new server. RequestError, NoSuchRecord."""
    if wanted != FirstBoot():
        store.add(connection, first_boot_with(connection, server, wanted, secrets))


def first_boot_with(
    connection: Connection, server: ServerRecord, wanted: FirstBoot, secrets: PoolSecrets | None = None
) -> FirstBootRecord:
    """The server's record, changed where `wanted` says something. RequestError, NoSuchRecord."""
    from scheduler.first_boot.user_data import check_user_data

    record = first_boot_of(connection, server)
    if wanted.no_keys:
        record = replace(record, key_pairs=(), public_keys=(), certificates=())
    if wanted.no_user_data:
        record = replace(record, user_data=b"", sent_user_data=None)
    if wanted.password:
        if len(wanted.password) > PASSWORD_CHARACTERS_MAX or not wanted.password.isprintable():
            raise RequestError(f"a password has at most {PASSWORD_CHARACTERS_MAX} characters, all printable")
        assert secrets is not None, "requests with a password come through the cloud service"
        record = replace(record, sealed_password=secrets.seal_guest_password(wanted.password))
    if wanted.hostname:
        record = replace(record, hostname=check_hostname(wanted.hostname))
    if wanted.user_data:
        sent, checked = wanted.user_data, check_user_data(wanted.user_data)
        record = replace(record, user_data=checked, sent_user_data=None if sent == checked else sent)
    if wanted.key_pairs or wanted.public_keys:
        pairs = [references.owned(connection, KeyPairRecord, name, server.project) for name in set(wanted.key_pairs)]
        pairs.sort(key=lambda pair: pair.name)
        lines = _distinct_keys([*(pair.public_key for pair in pairs), *wanted.public_keys])
        record = replace(record, key_pairs=tuple(pair.name for pair in pairs), public_keys=lines)
        record = replace(record, certificates=tuple(pair.certificate for pair in pairs if pair.certificate))
        if len(record.certificates) > CERTIFICATES_MAX:
            raise RequestError(f"a server takes at most {CERTIFICATES_MAX} key pairs of the type x509")
    return record


def _distinct_keys(texts: Sequence[str]) -> tuple[str, ...]:
    lines = {key.fingerprint: key.line for text in texts for key in public_keys(text)}.values()
    if len(lines) > KEYS_MAX or sum(len(line.encode()) for line in lines) > TEXT_BYTES_MAX:
        raise RequestError(f"a server takes at most {KEYS_MAX} SSH keys, of {TEXT_BYTES_MAX >> 10} KiB together")
    return tuple(lines)


def put_first_boot(connection: Connection, record: FirstBootRecord) -> None:
    """Store a server's first-boot record, in place of the one that it has."""
    store.remove(connection, FirstBootRecord, record.id)
    store.add(connection, record)


def forget_first_boot(connection: Connection, server_id: str) -> None:
    """Remove a server's first-boot record and the pending one. Call it when the server's record is removed."""
    store.remove(connection, FirstBootRecord, server_id)
    forget_pending(connection, server_id)


def record_pending(connection: Connection, record: FirstBootRecord) -> None:
    """Store what a rebuilt or rescue system will be told, beside what the server has."""
    forget_pending(connection, record.id)
    store.add(connection, replace(record, id=_pending_id(record.id)))


def commit_pending(connection: Connection, server_id: str) -> None:
    """The pending record becomes the server's."""
    store.remove(connection, FirstBootRecord, server_id)
    store.change(connection, FirstBootRecord, _pending_id(server_id), id=server_id)


def forget_pending(connection: Connection, server_id: str) -> None:
    """Remove a server's pending first-boot record. The server keeps the one that it has."""
    store.remove(connection, FirstBootRecord, _pending_id(server_id))


def forget_password(connection: Connection, server_id: str) -> None:
    """Erase the server's sealed password, and that of its rescue system."""
    for key in (server_id, _pending_id(server_id)):
        store.change(connection, FirstBootRecord, key, sealed_password="")


def _pending_id(server_id: str) -> str:
    return server_id + PENDING_SUFFIX


def newest_first_boot(connection: Connection, server: ServerRecord) -> FirstBootRecord:
    """Return the first-boot record like `first_boot_of`, but during a rebuild the one for the new system."""
    pending = None if server.rescue_image else store.find(connection, FirstBootRecord, _pending_id(server.id))
    return pending or first_boot_of(connection, server)


def running_instance_id(connection: Connection, server: ServerRecord) -> str:
    """The instance id of the system that the server boots: each rebuild and rescue has a new one."""
    rescue = store.find(connection, FirstBootRecord, _pending_id(server.id)) if server.rescue_image else None
    return (rescue or first_boot_of(connection, server)).instance_id


def guest_of(
    connection: Connection,
    server: ServerRecord,
    interfaces: Sequence[GuestInterface],
    *,
    pending: bool = False,
    secrets: PoolSecrets | None = None,
) -> Guest | None:
    """What the server's guest is told; None if it needs no config drive."""
    record = store.find(connection, FirstBootRecord, _pending_id(server.id) if pending else server.id)
    if record is None and len(interfaces) < 2 and not any(card.addresses for card in interfaces):
        return None
    record = record or first_boot_of(connection, server)
    guest = Guest(
        record.instance_id, record.hostname, record.public_keys, record.user_data, tuple(interfaces), server.metadata
    )
    name, zone = server.display_name or server.name, zone_label(_zone_of(connection, server))
    password = secrets.open_guest_password(record.sealed_password) if secrets else ""
    return replace(
        guest,
        name=name,
        project=server.project,
        zone=zone,
        certificates=record.certificates,
        password=password,
        launch_index=server.launch_index,
        disk_labels={"swap" if kind is FlavorDisk.SWAP else kind.value: kind.value for kind in server.flavor_disks},
    )


def _zone_of(connection: Connection, server: ServerRecord) -> str:
    """Return the zone of the server's host, or else of its pool, or else the one in its record."""
    if reported := store.find(connection, ReportedZonesRecord, server.host_id):
        return reported.zones
    pool = store.find(connection, PoolRecord, server.pool_id)
    return zone_name((pool.region, pool.zone)) if pool else server.zone


def drive_spec(server: ServerRecord, guest: Guest, sr_id: str) -> DiskSpec:
    """The config drive as a disk of the server's own."""
    return DiskSpec(
        Companion.CONFIG_DRIVE.of(server.disk_id),
        f"{server.name} config drive",
        DRIVE_BYTES,
        sr_id,
        drive_pieces(guest),
    )
