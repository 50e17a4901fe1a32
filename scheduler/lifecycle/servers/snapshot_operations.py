"""Requests that save a server's disks as a snapshot or an image, or bring a snapshot back."""

from __future__ import annotations

from dataclasses import replace

from scheduler.drivers.limits import check_image_bytes
from scheduler.errors import RequestError
from scheduler.records import store
from scheduler.records.types import (
    ImageRecord,
    ImageState,
    ServerRecord,
    ServerState,
    SnapshotRecord,
    TaskRecord,
    Visibility,
)
from scheduler.tasks.task_data.servers import CaptureData
from scheduler.tasks.task_data.storage import NewSnapshotData, RevertData, SnapshotData
from scheduler.transactions import quotas
from scheduler.transactions.display_names import names_for
from scheduler.transactions.operations import (
    TransactionContext,
    check_name,
    check_no_backup_waits,
    check_not_offloaded,
    check_own_root,
    idle_server,
)


def snapshot_server(
    transaction: TransactionContext, name: str, project: str, snapshot: str, *, id_: str = ""
) -> tuple[ServerRecord, TaskRecord, str]:
    """Keep its disks as they are now; also the snapshot's id."""
    server = idle_server(transaction, name, project)
    check_own_root(server, "take a snapshot of the volume, or a backup")
    check_name("snapshot", snapshot)
    if any(
        known.name == snapshot for known in store.all_of(transaction.connection, SnapshotRecord, server_id=server.id)
    ):
        raise store.NameTaken(f"server {server.name} has a snapshot {snapshot!r} already")
    quotas.check(transaction.connection, server.project, "snapshots", added=0)
    data = NewSnapshotData(snapshot=id_ or transaction.new_id(), name=snapshot)
    return server, transaction.submit("snapshot", server.id, server.project, **data), data.snapshot


def snapshot_of(transaction: TransactionContext, server_id: str, name: str) -> SnapshotRecord:
    """The snapshot of that name or id of a server. NoSuchRecord."""
    for snapshot in store.all_of(transaction.connection, SnapshotRecord, server_id=server_id):
        if name in (snapshot.name, snapshot.id):
            return snapshot
    raise store.NoSuchRecord(f"the server has no snapshot {name!r}")


def revert_server(
    transaction: TransactionContext, name: str, project: str, snapshot: str
) -> tuple[ServerRecord, TaskRecord]:
    """Bring its disks back to the snapshot; it runs again afterwards if it runs now."""
    server = idle_server(transaction, name, project, [ServerState.ACTIVE, ServerState.STOPPED])
    check_not_offloaded(server)
    check_no_backup_waits(transaction.connection, server)
    found = snapshot_of(transaction, server.id, snapshot)
    if found.pool_id != server.pool_id:
        raise RequestError(f"snapshot {found.name} was left behind in another pool when the server moved")
    runs = server.state is ServerState.ACTIVE
    return server, transaction.submit("revert", server.id, server.project, **RevertData(snapshot=found.id, start=runs))


def delete_snapshot(
    transaction: TransactionContext, name: str, project: str, snapshot: str
) -> tuple[ServerRecord, TaskRecord]:
    server = idle_server(transaction, name, project)
    found = snapshot_of(transaction, server.id, snapshot)
    return server, transaction.submit("snapshot-delete", server.id, server.project, **SnapshotData(snapshot=found.id))


def capture_image(
    transaction: TransactionContext,
    name: str,
    project: str,
    image_name: str,
    image_format: str,
    object_name: str,
    *,
    private: bool = False,
    id_: str = "",
) -> tuple[ImageRecord, TaskRecord]:
    """An image from a server's disk; its record is there at once, `saving`. It is the cloud's unless `private`."""
    server = idle_server(transaction, name, project)
    check_image_bytes(max(server.disk_bytes, 1 << 20))
    image = ImageRecord(
        id_ or transaction.new_id(),
        image_name,
        ImageState.SAVING,
        image_format,
        0,
        server.disk_bytes,
        object_name,
        "",
        transaction.now_s,
        firmware=server.firmware,
        properties=server.options.hardware.properties(),
        project=project if private else "",
        visibility=Visibility.PRIVATE if private else Visibility.PUBLIC,
    )
    if private:
        quotas.check(transaction.connection, project, "images", added=0)
        image = replace(image, **names_for(transaction.connection, ImageRecord, image.id, image_name, project=project))
    check_name("image", image.name)
    store.add(transaction.connection, image)
    data = CaptureData(image=image.id, object_name=object_name, frozen=transaction.new_id(), format=image_format)
    return image, transaction.submit("capture", server.id, server.project, **data)
