"""What a restore would change, as a list of steps that the operator sees before any is done.

Problem: a backup is older than whatever has survived, and the operator who needs it is in a hurry.

Idea: add what is missing, and replace what differs only when asked to. Files and the scheduler's records need no running
cluster; the store's records do. The command does what is possible now and can be run again.

Invariants:
- Nothing is deleted, and a backup of another cluster changes nothing.
- Destructive tasks that were open at the time of the backup are held for the operator.
- Keys, rings, storage policies and the list of nodes are never replaced: objects written since depend on the present ones.
- Whatever part is restored, the backup's generations of the cluster key are added first.
"""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

from proxy.store.encryption.keyring import unseal
from ringstead.control_data.archive import Backup, Places, SavedFile, SavedRecord
from ringstead.control_data.backup import normal, saved_generations
from ringstead.control_data.bucket_records import BUCKET_KINDS, would_change
from ringstead.control_data.held_tasks import RESTORED, hold_tasks
from ringstead.control_data.replication import marker_path, read_marker, write_marker
from ringstead.control_data.site_records import BACKUP_LINKS, SITE_KINDS
from ringstead.control_data.sqlite_file import SqliteFile, sqlite_path, write_whole
from ringstead.control_data.store_records import (
    KEYRING,
    NODES,
    OBJECTS,
    POLICIES,
    QUOTA_KINDS,
    TABLES,
    with_saved_policies,
)
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.node.keys.files import KeyFiles
from ringstead.node.launch import as_owner_of
from ringstead.one_machine.home import HOME_NAME
from ringstead.processes.control import ask, control_path
from ringstead.settings.cluster_key import key_file_text, load_key_generations, write_private
from ringstead.settings.config import ControllerConfig, ServiceConfig
from ringstead.settings.config_file import load, parse
from ringstead.settings.key_generations import Generations
from ringstead_common.text import text_of

C = TypeVar("C", bound=ServiceConfig)

ADD, REPLACE, KEEP = "add", "replace", "keep"
_SCHEDULER: Final = "the scheduler's records"


@dataclass(frozen=True, slots=True)
class Step:
    verb: str
    subject: str
    action: Callable[[], None] | SavedRecord
    """A function that blocks, or a record to store."""


def moved(backup: Backup, folder: Path) -> Backup:
    """The backup, as if the cluster's folder had been this one. Raises UsageError."""
    old, folder = backup.places, normal(folder)
    if folder != old.folder and any(one.path == old.folder / "node.json" for one in backup.files):
        raise UsageError(f"a node must be restored to its original folder: use --data {old.folder}")

    def move(path: Path) -> Path:
        return folder / path.relative_to(old.folder) if path.is_relative_to(old.folder) else path

    controller_file = move(old.controller_file) if old.controller_file else None
    places = Places(folder, move(old.proxy_file), move(old.key_file), controller_file)
    return replace(backup, places=places, files=tuple(replace(one, path=move(one.path)) for one in backup.files))


def settings_after(backup: Backup, config_class: type[C], path: Path) -> C:
    """The settings in that file; those of the backup if it is missing. Raises ConfigError."""
    saved = _find(backup, path)
    if path.exists() or saved is None:
        return load(config_class, path)
    return parse(config_class, text_of(saved.data), base=path.parent, source=str(path))


def check_cluster(backup: Backup, key_file: Path) -> None:
    """Check that an existing key file is of the backup's cluster. Raises UsageError."""
    if key_file.exists() and saved_generations(backup).first.key != load_key_generations(key_file).first.key:
        raise UsageError(f"{key_file} is not the key of the backup's cluster; restore into an empty folder")


def key_steps(backup: Backup, key_file: Path) -> list[Step]:
    """The step for an existing key file that is behind the backup's. Call `check_cluster` first. Raises RingsteadError."""
    if not key_file.exists():
        return []
    saved, present = saved_generations(backup), load_key_generations(key_file)
    if present.merged(saved) == present:
        return []
    return [Step(ADD, f"later cluster keys to {key_file}", partial(add_generations, key_file, saved))]


def add_generations(key_file: Path, generations: Generations) -> None:
    """Merge generations into a key file. Raises RingsteadError."""
    key_file = normal(key_file)
    files = KeyFiles(key_file)
    try:
        with as_key_owner(key_file):
            if files.tls.identity.exists() and key_file.with_name("node.json").exists():
                files.add_generations(generations)
            else:  # no agent runs here, and the list of nodes may be yet to be restored
                write_private(key_file, key_file_text(load_key_generations(key_file).merged(generations)))
    except OSError as error:
        raise RingsteadError(f"{key_file}: {error.strerror}") from error


@contextmanager
def as_key_owner(key_file: Path) -> Iterator[None]:
    """Run a block so that the services can read what it writes. The working directory is the same afterwards."""
    with chdir(Path.cwd()), as_owner_of(key_file):
        yield


def file_steps(backup: Backup, *, overwrite: bool) -> list[Step]:
    """Steps for missing files and settings that differ. cluster.toml comes last: it says that the folder is whole."""
    steps = []
    has_cluster = (backup.places.folder / "cluster.toml").exists()
    for one in sorted(backup.files, key=lambda one: (one.path.name == "cluster.toml", one.path.suffix == ".ring")):
        path = one.path
        if path.parent.suffix == ".moving" and path.parent.with_suffix("").exists():
            continue  # of a move that has ended
        if has_cluster and (one.link or path.name == "cluster.copy"):
            continue  # removed on purpose
        if path.name == HOME_NAME:
            one = _without_machine(one)
        if not os.path.lexists(path):
            steps.append(Step(ADD, str(path), partial(write_file, one)))
        elif path.suffix == ".toml" and not path.with_suffix(".memory").exists() and path.read_bytes() != one.data:
            steps.append(Step(REPLACE if overwrite else KEEP, str(path), partial(write_file, one)))
    return steps


def record_steps(
    saved: Sequence[SavedRecord],
    present: Sequence[SavedRecord],
    master_keys: Callable[[], list[bytes]],
    *,
    overwrite: bool,
) -> list[Step]:
    """The steps for records that the store lacks or has with another content. Raises UsageError, KeysUnavailable."""
    stored = {(one.kind, one.name): one.data for one in present}
    steps = []
    for one in saved:
        if one.kind not in (*OBJECTS, *TABLES, *QUOTA_KINDS, *BUCKET_KINDS, *SITE_KINDS):
            raise UsageError(f"the backup has records ({one.kind!r}) of a later version; restore it with that one")
        data, subject = stored.get((one.kind, one.name)), f"{one.kind}/{one.name}"
        subject += " (paused, without deletions)" if one.kind == BACKUP_LINKS else ""
        if data is None:
            steps.append(Step(ADD, subject, one))
        elif data == one.data or one.kind == NODES or (one.kind in BUCKET_KINDS and not would_change(data, one.data)):
            continue
        elif one.kind == POLICIES:
            if with_saved_policies(data, one.data) != data:
                steps.append(Step(ADD, f"missing policies to {subject}", one))
        elif one.kind != KEYRING:
            steps.append(Step(REPLACE if overwrite else KEEP, subject, one))
        elif unseal(one.data, master_keys())[0].secrets.keys() - unseal(data, master_keys())[0].secrets.keys():
            steps.append(Step(ADD, f"missing keys to {subject}", one))
    return steps


def has_saved_database(backup: Backup, config: ControllerConfig) -> bool:
    """Whether the settings name the database that the backup's controller named. Raises ConfigError."""
    saved = _find(backup, backup.places.controller_file) if backup.places.controller_file else None
    if saved is None or not config.database:
        return False
    then = parse(ControllerConfig, text_of(saved.data), base=saved.path.parent, source=str(saved.path))
    return then.database == config.database


def scheduler_step(backup: Backup, config: ControllerConfig, *, overwrite: bool) -> Step:
    """The step for the database that the settings name now, whichever it was. Raises RingsteadError."""
    path = sqlite_path(config)
    if path is None:
        from ringstead.control_data import postgresql

        used = postgresql.has_records(config.database)
        action = partial(_load, backup, config.database)
    else:
        # With a marker and no file, the controller fetches the store's copy, which is newer.
        used = SqliteFile(path).exists or marker_path(path).exists()
        action = partial(_install, backup, normal(path))
    if used and not overwrite:
        return Step(KEEP, _SCHEDULER, action)
    if _runs(config):
        raise UsageError(f"stop the controller before {_SCHEDULER} are restored, or leave them out with --only")
    return Step(REPLACE if used else ADD, _SCHEDULER, action)


def install_beside_standby(backup: Backup, database: Path, key_file: Path) -> None:
    """Give the backup's records to a controller that stands by, and so has no database open. Raises RingsteadError."""
    owner = key_file.stat()
    try:
        _install_database(backup, database)
        for path in filter(Path.exists, (database.parent, database, marker_path(database))):
            if os.geteuid() == 0:
                os.chown(path, owner.st_uid, owner.st_gid)
    except OSError as error:
        raise RingsteadError(f"{database}: {error.strerror}") from error


def _without_machine(home: SavedFile) -> SavedFile:
    """A restore to the original path replaces the original, also on a new machine."""
    with suppress(ValueError, KeyError, TypeError):
        return replace(home, data=json.dumps({"path": json.loads(home.data)["path"]}).encode())
    return home


def _runs(config: ControllerConfig) -> bool:
    try:
        ask(control_path(config.socket_dir, config.title), "controller.role")
    except ClusterDown as error:
        return not isinstance(error.__cause__, (FileNotFoundError, ConnectionRefusedError))
    return True


def _find(backup: Backup, path: Path) -> SavedFile | None:
    return next((one for one in backup.files if one.path == path), None)


def _load(backup: Backup, url: str) -> None:
    from ringstead.control_data import postgresql

    beside = backup.scheduler.parent if isinstance(backup.scheduler, Path) else None  # /tmp may be in memory
    with tempfile.TemporaryDirectory(dir=beside) as folder:
        _write_held_image(backup, image := Path(folder, "controller.db"))
        postgresql.load_from(url, image)


def _write_held_image(backup: Backup, image: Path) -> None:
    if isinstance(backup.scheduler, Path):
        shutil.copyfile(backup.scheduler, image)
    else:
        image.write_bytes(backup.scheduler)
    hold_tasks(image, RESTORED)


def _install(backup: Backup, path: Path) -> None:
    like = _find(backup, backup.places.key_file)
    assert like is not None
    _make_folder(path.parent, like)
    _install_database(backup, path)
    for each in filter(Path.exists, (path, marker_path(path))):
        _give(each, like)


def _install_database(backup: Backup, path: Path) -> None:
    file = SqliteFile(path)
    with file.draft("restored") as draft:
        _write_held_image(backup, draft)
        file.install_file(draft)
    if marker_path(path).exists():
        write_marker(path, replace(read_marker(path), restored=True))


def write_file(saved: SavedFile) -> None:
    """Write a file or link with its folders. One that exists is kept as NAME.replaced. Raises OSError."""
    path = saved.path
    _make_folder(path.parent, saved)
    if path.name == "cluster.toml":
        for name, mode in (("run", 0o700), ("logs", 0o750), ("devices", 0o750)):
            _make_folder(path.with_name(name), saved, mode)
    if saved.link:
        path.symlink_to(saved.link)
        return
    if path.exists():
        write_whole(path.with_name(f"{path.name}.replaced"), path.read_bytes())
    write_whole(path, saved.data, saved.mode)
    _give(path, saved)


def _make_folder(path: Path, like: SavedFile, mode: int = 0o750) -> None:
    if not path.is_dir():
        _make_folder(path.parent, like, 0o755)
        path.mkdir(mode)
        _give(path, like)


def _give(path: Path, like: SavedFile) -> None:
    """What root restores belongs to its former owner, if this machine has that user."""
    if os.geteuid() == 0:
        with suppress(LookupError):
            shutil.chown(path, like.owner, like.group)
