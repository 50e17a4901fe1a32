"""The steps that make a blank machine one of a backup's nodes again.

Problem: after the loss of a whole cluster, no node is left that could admit another. Some disks may have survived.

Idea: the backup has all that a join would hand over. Planning reads and checks everything, and each step adds only what is
missing, so the command can be repeated. node.toml is written last: a machine without it is no node.

A host keeps its identity, so its records, settings and storage keep theirs. Its blank directories are like new drives at
the old paths: their copies of disks on the ring have no vote until they are repaired.

Invariants:
- A folder that holds anything is never formatted, and one whose disk is not mounted is not taken for a blank disk.
- The node gets a new key of its own. The backup's list of nodes is there before that key is made, which opens the list.
- A blank device counts as a replacement. Nothing is concluded from its emptiness until the operator accepts the loss.
- No controller starts with an empty database, or puts the backup's in the place of a copy that survived in the store.
  They all stand by, and `ringstead finish-restore` decides.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

from ring.moves import moving_dir
from ringstead.control_data.archive import Backup, SavedFile
from ringstead.control_data.backup import normal
from ringstead.control_data.replication import Marker, marker_path, write_marker
from ringstead.control_data.restore import ADD, KEEP, Step, check_cluster, key_steps, scheduler_step, write_file
from ringstead.control_data.saved_nodes import SavedNode, members_of, saved_node
from ringstead.control_data.sqlite_file import SqliteFile, sqlite_path
from ringstead.errors import UsageError
from ringstead.node import disks, launch
from ringstead.node.compute import HostCheck, check_host
from ringstead.node.kept_disks import holds_device, read_kept
from ringstead.node.location import node_file
from ringstead.node.own_files import HOST_IDENTITY, OwnFile, OwnFolder, OwnHost
from ringstead.node.ownership import give_tree
from ringstead.node.settings import load_settings, settings_of
from ringstead.node.state import Node
from ringstead.settings.cluster_key import write_private
from ringstead_common.text import toml_document
from storage_node.device.files.disk import RealDisk
from storage_node.device.files.identity import is_vacant

FORMAT: Final = "format"
_SHARED: Final = ("cluster.key", "master.keys", "hosts.toml", "cluster-address", "cluster.ring", "tls/nodes.json")
"""The files of the state folder that are the same on all nodes."""
_STORAGE_MODE: Final = 0o2770


def node_of(saved: SavedNode, file: Path) -> Node:
    """Return the node as it will be. A node.toml that exists is kept. Raises RingsteadError."""
    settings = load_settings(file) if file.exists() else settings_of(file, toml_document(saved.own.settings))
    node = Node(settings, saved.member)
    if node.directory.member_file.exists():
        node = node.refreshed()
    if node.member.number != saved.member.number:
        raise UsageError(f"{node.directory.path} is the folder of {node.member}, not of {saved.member}; move it away")
    return node


def node_steps(
    backup: Backup, saved: SavedNode, node: Node, paths: Mapping[str, Path], *, allow_folders: bool
) -> list[Step]:
    """Check the machine, and plan. `paths` has the disks that the operator has named. Raises RingsteadError, OSError.

    All steps are to be run. Those that keep something only link it, or give it to this system's user.
    """
    check_cluster(backup, node.directory.key_file)
    for name in paths:
        node.member.disks_named(name)
    steps = key_steps(backup, node.directory.key_file)
    if files := [one for one in _files(backup, saved, node) if not one.path.exists()]:
        steps.append(Step(ADD, f"keys and rings in {node.directory.path}", partial(_write_state, node, files)))
    steps += _disk_steps(saved, node, paths, allow_folders)
    steps += host_steps(saved, node, allow_folders=allow_folders)
    steps += _controller_steps(backup, node)
    if not node.settings.file.exists():
        steps.append(Step(ADD, str(node.settings.file), partial(_write_settings, saved, node)))
    return steps


def hand_over(node: Node) -> None:
    """Give what was restored, and the disks that have survived, to the user of this system. Raises OSError."""
    paths = [node.settings.file, node.directory.path, *node.disk_paths().values()]
    if (database := sqlite_path(node.controller())) is not None:
        paths += [database, marker_path(database)]
    launch.hand_over(node, filter(Path.exists, paths))


# ------------------------------------------------------------------------------------------------------------------ files


def _files(backup: Backup, saved: SavedNode, node: Node) -> list[SavedFile]:
    makers, state = backup.places.folder, node.directory.path
    names = {makers / name for name in _SHARED}
    moving = None if node.directory.ring_file.exists() else moving_dir(makers / "cluster.ring")
    shared = (one for one in backup.files if one.path in names or one.path.parent == moving)
    files = [replace(one, path=state / one.path.relative_to(makers)) for one in shared]
    files += map(_saved_file, saved.own.files)
    # The ring comes last: with it, the files of a move count as those of one that has ended.
    return sorted({one.path: one for one in files}.values(), key=lambda one: one.path == node.directory.ring_file)


def _saved_file(file: OwnFile) -> SavedFile:
    return SavedFile(normal(Path(file.path)), file.mode & 0o666, file.owner, file.group, data=file.data)


def _write_state(node: Node, files: list[SavedFile]) -> None:
    directory = node.directory
    for folder in (directory.path, directory.logs_dir, directory.config_dir, directory.devices_dir):
        folder.mkdir(parents=True, exist_ok=True, mode=0o750)
    directory.run_dir.mkdir(exist_ok=True, mode=0o700)
    if not directory.member_file.exists():
        node.tls.identity.unlink(missing_ok=True)  # that of whatever node this machine was before
        node.write_member()
    for file in files:
        write_file(file)


def _write_settings(saved: SavedNode, node: Node) -> None:
    node = node.refreshed()
    node.write_certificates()
    node.write_services()
    node.settings.file.parent.mkdir(parents=True, exist_ok=True)
    write_private(node.settings.file, saved.own.settings)


def _controller_steps(backup: Backup, node: Node) -> Iterator[Step]:
    """Any node may be chosen for a controller later, so each one is told to stand by."""
    config = node.controller()
    path = sqlite_path(config)
    if path is None or config.failover == "off":
        if node.runs_controller and backup.scheduler:
            step = scheduler_step(backup, config, overwrite=False)
            yield replace(step, action=lambda: None) if step.verb == KEEP else step
    elif backup.scheduler and not (SqliteFile(path).exists or marker_path(path).exists()):
        yield Step(ADD, "a controller that stands by", partial(_stand_by, path))


def _stand_by(database: Path) -> None:
    database.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_marker(database, Marker(standby=True))


# ------------------------------------------------------------------------------------------------------------------ disks


def _disk_steps(saved: SavedNode, node: Node, named: Mapping[str, Path], allow_folders: bool) -> Iterator[Step]:
    taken: list[Path] = []
    for disk in node.member.disks:
        name, link = disk.name, node.directory.devices_dir / disk.name
        then = saved.own.disks.get(name)
        if name in named:
            folder = OwnFolder(str(named[name]), str(named[name]))
        elif link.is_symlink() and not (then and link.resolve() == Path(then.path)):
            folder = OwnFolder(str(link.resolve()), str(link.resolve()))
        elif then is not None:
            folder = replace(then, uuid="") if link.exists() else then  # a linked device is this node's
        else:
            raise UsageError(f"the backup does not say where the disk {name} is mounted; add --disk {name}=PATH")
        path = Path(folder.path)
        disks.check_mount(path, taken, disks.read_mounts(), allow_folders=True)
        taken.append(path)
        if holds_device(path):
            _check_kept(name, folder)
            yield Step(KEEP, f"the disk {name} at {path}, with its data", partial(node.link, name, path))
            continue
        _check_mounted(folder, allow_folders, f"name another path with --disk {name}=PATH")
        if not is_vacant(RealDisk(), str(path)):
            raise UsageError(f"{path} is not empty and holds no device; empty it, or add --disk {name}=PATH")
        yield Step(FORMAT, f"the blank disk {name} at {path}", partial(_format, node, name, path))


def _check_kept(name: str, folder: OwnFolder) -> None:
    """A device of another cluster would count as a full copy, and spread its objects."""
    kept = read_kept(Path(folder.path))
    if kept.name != name:
        raise UsageError(
            f"{folder.path} holds the device {kept.name}, not {name}; say where each disk is with --disk NAME=PATH"
        )
    if folder.uuid not in ("", kept.uuid.hex()):
        raise UsageError(
            f"the device at {folder.path} is not the {name} of the backup, and may be another cluster's; "
            f"if it has replaced that one since, add --disk {name}={folder.path}"
        )


def _check_mounted(folder: OwnFolder, allow_folders: bool, remedy: str = "") -> None:
    if not allow_folders and folder.mount not in ("/", *(str(mount.point) for mount in disks.read_mounts())):
        remedy = f"{remedy}, " if remedy else ""
        raise UsageError(f"no disk is mounted at {folder.mount}; mount one, {remedy}or add --allow-folders")


def _format(node: Node, name: str, path: Path) -> None:
    path.mkdir(parents=True, exist_ok=True)
    node.attach(name, path, replacement=True)


# ------------------------------------------------------------------------------------------------------------------- host


def host_steps(saved: SavedNode, node: Node, *, allow_folders: bool) -> Iterator[Step]:
    """Plan the host's folder and its directories. Raises RingsteadError if this machine can't be that host."""
    if not node.settings.config.run_compute:
        return
    host, found = saved.own.host or OwnHost(""), check_host(node.settings, is_restored=True)
    is_kept = (found.folder / HOST_IDENTITY).exists()
    subject = f"the host {node.member.name} in {found.folder}"
    if is_kept:
        yield Step(KEEP, f"{subject}, with its servers", found.make_folder)
    for folder in host.folders:
        path = Path(folder.path)
        if is_kept and path.is_relative_to(found.folder):
            continue
        if folder.uuid and _has_storage(folder):
            yield Step(KEEP, f"the storage at {path}, with its disks", partial(_give_storage, path, found))
            continue
        _check_mounted(folder, allow_folders)
        if folder.uuid:
            yield Step(FORMAT, f"the blank storage at {path}", partial(_label, folder, found))
    if not is_kept:
        yield Step(ADD, subject, partial(_make_host, host, found))


def makers_host_steps(backup: Backup) -> Iterator[Step]:
    """Plan the host's folder for `ringstead restore`, which brings back the files of the backup's maker."""
    file, makers = node_file(), [one for one in members_of(backup) if one.place.address == backup.node]
    if not makers or all(one.path != file for one in backup.files):
        return
    saved = saved_node(backup, makers[0], file)
    node = node_of(saved, file)
    if node.settings.config.run_compute and not (node.compute().data_dir / HOST_IDENTITY).exists():
        for step in host_steps(saved, node, allow_folders=False):
            yield replace(step, verb=ADD) if step.verb == KEEP else step


def _has_storage(folder: OwnFolder) -> bool:
    """Tell a storage that has survived from a blank one. Raises UsageError for anything else."""
    from scheduler.drivers.hypervisor import HypervisorError  # these load libvirt, which only hosts have
    from scheduler.libvirt.agent.disks.new_drive import is_harmless
    from scheduler.libvirt.agent.files import read_record
    from scheduler.libvirt.agent.storage.label import LABEL, Label

    path = Path(folder.path)
    try:
        label = read_record(path / LABEL, Label)
    except HypervisorError as error:
        raise UsageError(str(error)) from error
    if label is not None and label.uuid != folder.uuid:
        raise UsageError(f"{path} holds another storage, {label.uuid}; mount this host's drive there, or an empty one")
    if label is None and path.exists() and not all(map(is_harmless, path.iterdir())):
        raise UsageError(f"{path} is not empty and holds no storage; mount this host's drive there, or an empty one")
    return label is not None


def _label(folder: OwnFolder, host: HostCheck) -> None:
    from scheduler.libvirt.agent.storage.folder import label

    path = Path(folder.path)
    host.make_folder()
    path.mkdir(parents=True, exist_ok=True)
    _give_storage(path, host)
    umask = os.umask(0o007)  # as in the agent
    try:
        label(path, folder.uuid)
    finally:
        os.umask(umask)
    _give_storage(path, host)


def _give_storage(path: Path, host: HostCheck) -> None:
    give_tree(path, host.user, host.group)
    path.chmod(_STORAGE_MODE)


def _make_host(saved: OwnHost, host: HostCheck) -> None:
    from scheduler.libvirt.agent.files import write_record
    from scheduler.libvirt.agent.identity import Identity

    host.make_folder()
    for file in map(_saved_file, saved.files):
        file.path.parent.mkdir(0o700, exist_ok=True)
        write_file(file)
    if saved.uuid:
        write_record(host.folder / HOST_IDENTITY, Identity(saved.uuid))
    host.make_folder()
