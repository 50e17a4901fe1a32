"""What `finish-restore` offers, restores and leaves to the operator, against a controller that answers from a script."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from proxy.store.bucket_settings.site_rules import REPLICATION, Link, Replication, pack
from ringstead.commands.restore import losses
from ringstead.commands.restore.run import Run
from ringstead.commands.restore.servers import Candidate, restored_id
from ringstead.control_data.archive import SavedRecord
from ringstead.control_data.bucket_records import LostBucket, lost_buckets
from ringstead.errors import RingsteadError
from scheduler.backups.losses import Loss, Losses
from scheduler.backups.replica import NO_KEY, UNSIGNED, Found
from scheduler.records.types import TaskData, TaskRecord, TaskState
from scheduler.records.volume.backups import BackupRecord, BackupState, SourceKind

WEB = Loss("server", "web-id", "web", "shop", ("root", "data-id"), ("root",), stack="shop")
DATA = Loss("volume", "data-id", "data", "shop", ("data-id",), ("data-id",), server_id="web-id", stack="shop")
MAIL = Loss("server", "mail-id", "mail", "shop", ("other",), ("other",), stack="post")


def replica(name: str, created_s: float, *disk_ids: str) -> Candidate:
    disks = tuple({"disk_id": each, "name": each, "size_bytes": 1, "uuid": ""} for each in disk_ids)
    record = BackupRecord(name, name, "shop", SourceKind.SERVER, "web-id", "web", BackupState.AVAILABLE, created_s)
    return Candidate(replace(record, contents=disks), "b/vault")


class Script:
    """Restores whatever it is asked to. The backups in `corrupt` can't be fetched, and the ids in `refused` find no room."""

    def __init__(self, *found: Loss, corrupt: tuple[str, ...] = (), refused: tuple[str, ...] = ()) -> None:
        self.found, self.corrupt, self.refused = list(found), corrupt, refused
        self.done: list[str] = []
        self.instances: list[Any] = []

    def send(self, request: Any, *, typed: bool = False) -> Any:
        match type(request).__name__:
            case "CheckForLosses":
                return Losses(tuple(self.found))
            case "ListDatabases":
                return self.instances
            case "CreateDatabase":
                self.instances.append(SimpleNamespace(record=request))
            case "RecoverBackup":
                self.done.append(request.backup.name)
                return SimpleNamespace(task_id=2 if request.backup.name in self.corrupt else 1)
            case "RestoreLost":
                if request.subject in self.refused:
                    raise RingsteadError("no host has room")
                self.done.append(request.subject)
                self.found = [each for each in self.found if request.subject not in (each.id, each.server_id)]
                return 1
            case "WaitForTask":
                state = TaskState.DONE if request.task_id == 1 else TaskState.FAILED
                return TaskRecord(request.task_id, "", "", "", "", state, TaskData(), 0.0, error="a block is corrupt")
        return ()


def finish(script: Any, replicas: list[Candidate], buckets: list[LostBucket], **options: Any) -> list[str]:
    """Returns what is left for the operator."""
    run = Run(None, Path(), **options)
    return losses.restore_all(run, script, replicas, buckets) + run.left


def test_a_server_whose_backups_were_not_read_is_not_said_to_have_none():
    unread = [Found("web-id", "old", None, unread=UNSIGNED), Found("web-id", "new", None, unread=NO_KEY)]
    unsigned, keyless, server = finish(Script(replace(MAIL, stack="")), [], [], yes=True, unread={"b/vault": unread})
    assert unsigned.startswith("b/vault has 1 unsigned backup: add --allow-unsigned")
    assert keyless.endswith("--later-recovery-key-file")
    assert "delete" not in server


def test_a_corrupt_backup_gives_way_to_the_one_before(capsys):
    """The volume comes with its server. What has no backup is left, and so is its stack."""
    script = Script(WEB, DATA, MAIL, corrupt=("tue",))
    left = finish(script, [replica("mon", 1, "root", "data-id"), replica("tue", 2, "root", "data-id")], [], yes=True)
    assert script.done == ["tue", "mon", "web-id"]
    assert "for 2 of its 2 lost resources" in capsys.readouterr().out
    assert left[0] == "Server mail has no backup: `ringstead server delete mail --project shop`"
    assert [line.partition(":")[0] for line in left[1:]] == ["Stack post is incomplete"]


def test_a_dry_run_sends_no_change():
    """It says what a real run would restore."""
    script = Script(WEB, DATA)
    left = finish(script, [replica("mon", 1, "root", "data-id")], [], yes=True, dry_run=True)
    assert (script.done, left) == ([], ["Restore 1 server from backups: run this command again without --dry-run"])


def test_one_failure_stops_no_other_restore():
    """The failed server keeps its volume, and nobody is told to delete either."""
    script = Script(WEB, DATA, MAIL, refused=("web-id",))
    left = finish(script, [replica("mon", 1, "root", "data-id"), replica("post", 1, "other")], [], yes=True)
    assert [each for each in script.done if each.endswith("-id")] == ["mail-id"]
    assert "Server web is not restored: no host has room" in left[0]
    assert "delete" not in "".join(left)


def test_what_became_restorable_meanwhile_is_left():
    """A host was silent when the losses were listed, and has answered during a database's restore."""

    class Late(Script):
        def send(self, request: Any, *, typed: bool = False) -> Any:
            self.found[0] = MAIL if self.instances else replace(MAIL, obstacle="it may still exist")
            return super().send(request, typed=typed)

    script = Late(MAIL, Loss("database", "orders-id", "orders", "shop"))
    left = finish(script, [replica("post", 1, "other")], [], yes=True)
    assert "More can be restored from backups now: run this command again" in left


def test_a_database_is_restored_once_if_its_repository_has_survived():
    """One whose bucket is lost is restored at the other site."""
    kept, gone = (Loss("database", f"{name}-id", name, "shop") for name in ("orders", "logs"))
    script, buckets = Script(kept, gone), [LostBucket("shop", "database-1", 9, ("b/database-1",), gone.id)]
    for _ in range(2):
        left = finish(script, [], buckets, yes=True)
    assert [(each.record.id, each.record.source) for each in script.instances] == [(restored_id(kept), kept.id)]
    assert [line.partition(":")[0] for line in left] == [
        "Database orders is restored as orders-restored",
        "Database logs has its backups at b",
    ]


def test_a_bucket_is_lost_while_its_new_creation_has_fewer_objects():
    """Neither an empty bucket nor one that has survived is. A backup of an earlier release has no count."""

    def bucket(name: str, **fields: Any) -> SavedRecord:
        return SavedRecord("buckets", f"shop/{name}", "", json.dumps({"settings": {}, **fields}).encode())

    linked = {REPLICATION: pack(Replication((Link("b", "copy"),)))}
    saved = [bucket(name, created=1, objects=count) for name, count in (("empty", 0), ("kept", 5), ("refilled", 5))]
    saved += [bucket("photos", created=1, objects=5, settings=linked), bucket("old")]
    present = [bucket(name, created=2, objects=0) for name in ("empty", "photos", "old")]
    present += [bucket("kept", created=1, objects=0), bucket("refilled", created=2, objects=5)]
    assert lost_buckets(saved, present) == [
        LostBucket("shop", "photos", 5, ("b/copy",)),
        LostBucket("shop", "old", None),
    ]
