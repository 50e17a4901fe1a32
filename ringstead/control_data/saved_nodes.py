"""The nodes of a backup: what each had of its own, or the best guess where the backup lacks that.

A backup of an earlier release has only its maker's files, and a node that was down has described nothing. Such a node gets
what a joining one inherits from the maker, and what the cluster's records say about it. Only its disks' paths are unknown.
"""

from __future__ import annotations

import sqlite3
import tempfile
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ringstead.control_data.archive import Backup, SavedFile
from ringstead.control_data.store_records import NODES
from ringstead.errors import UsageError
from ringstead.node import own_files
from ringstead.node.controllers.choice import ControllerEntry, Controllers
from ringstead.node.hosts import Endpoints, HostPorts
from ringstead.node.location import default_state
from ringstead.node.own_files import OwnFile, OwnFiles, OwnFolder, OwnHost
from ringstead.node.record import Member, Record
from ringstead.node.settings import NodeSettings, inheritable, settings_of
from ringstead_common.text import text_of, toml_document


@dataclass(frozen=True)
class SavedNode:
    """A node to restore. With `is_guessed`, its settings are those of the node that made the backup."""

    member: Member
    own: OwnFiles
    is_guessed: bool = False


def members_of(backup: Backup) -> tuple[Member, ...]:
    """Return the joined nodes. A cluster of `ringstead up` has none."""
    data = _record(backup, "record")
    return Record.loads(data).members if data else ()


def silent_members(backup: Backup) -> list[Member]:
    """Return the nodes whose own settings the backup lacks."""
    described = {one.number for one in own_files.loads(backup.nodes)}
    return [one for one in members_of(backup) if one.number not in described and one.place.address != backup.node]


def saved_node(backup: Backup, member: Member, node_file: Path) -> SavedNode:
    """Describe a member whose node.toml is to be at `node_file`. Raises RingsteadError."""
    for own in own_files.loads(backup.nodes):
        if own.number == member.number:
            return SavedNode(member, own)
    makers = _settings_file(backup)
    host = OwnHost(uuid) if (uuid := _host_uuid(backup, member)) else None
    if member.place.address != backup.node:
        settings = _guessed_settings(backup, member, settings_of(makers.path, _document(makers)), node_file)
        return SavedNode(member, OwnFiles(member.number, settings.render(), host=host), is_guessed=True)
    devices = backup.places.folder / "devices"
    links = {one.path.name: one.link for one in backup.files if one.link}
    disks = {disk.name: OwnFolder(str(devices / disk.name), "/") for disk in member.disks}
    disks |= {name: OwnFolder(link, link) for name, link in links.items() if name in disks}
    files = tuple(
        OwnFile(str(one.path), one.mode, one.owner, one.group, one.data)
        for one in backup.files
        if one.path.name in ("controllers.json", "credentials.env")
        or not (one.link or one is makers or one.path.is_relative_to(backup.places.folder))
    )
    return SavedNode(member, OwnFiles(member.number, text_of(makers.data), files, disks, host))


def _record(backup: Backup, name: str) -> bytes | None:
    return next((one.data for one in backup.records if (one.kind, one.name) == (NODES, name)), None)


def _document(file: SavedFile) -> dict[str, Any]:
    return dict(toml_document(text_of(file.data)))


def _settings_file(backup: Backup) -> SavedFile:
    """Find the maker's node.toml, which may have any name."""
    for one in backup.files:
        if one.path.suffix == ".toml" or one.path.parent != backup.places.folder:
            with suppress(ValueError):
                if "state_dir" in _document(one):
                    return one
    raise UsageError("the backup has no node.toml; restore it with `ringstead restore`")


def _guessed_settings(backup: Backup, member: Member, makers: NodeSettings, node_file: Path) -> NodeSettings:
    hosts = HostPorts.loads(_record(backup, "hosts"))
    controller = Controllers.loads(_record(backup, "controllers")).entries.get(member.number, ControllerEntry())
    config = makers.config
    port, api_port = hosts.endpoints.get(member.number, Endpoints()).ports or (config.port, config.api_port)
    compute = {name: value for name, value in makers.tables.get("compute", {}).items() if name != "ring_listen"}
    document = {
        **inheritable(makers),
        "state_dir": str(default_state(node_file)),
        "listen": config.listen if config.listen in ("0.0.0.0", "::") else member.place.address,
        "port": port,
        "api_port": api_port,
        "workers": config.workers,
        "run_controller": controller.pinned,
        "standby_controller": controller.willing,
        "run_compute": member.number in hosts.ports,
        "compute": compute,
    }
    return settings_of(node_file, document)


def _host_uuid(backup: Backup, member: Member) -> str:
    """Look the host up in the scheduler's records. Empty if it is not there."""
    if not backup.scheduler:
        return ""
    with tempfile.NamedTemporaryFile() as copy, suppress(sqlite3.Error):
        path = backup.scheduler if isinstance(backup.scheduler, Path) else Path(copy.name)
        if isinstance(backup.scheduler, bytes):
            path.write_bytes(backup.scheduler)
        with closing(sqlite3.connect(f"{path.as_uri()}?immutable=1", uri=True)) as database:
            query = "SELECT id FROM hosts WHERE name = ? AND node = ?"
            for (uuid,) in database.execute(query, (member.name, member.place.address)):
                return str(uuid)
    return ""
