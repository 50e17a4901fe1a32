"""Messages of the control socket about backups, as requests of the cloud service. Translation only."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

from ringstead.processes.control import Answer, Operation
from ringstead.services.controller.answers import plain, server_work, volume_work
from ringstead.services.controller.messages import Message, Serve, project, text, words
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.service import backups


def backup_operations(serve: Serve) -> dict[str, Operation]:
    """By name."""
    return {
        "backup.create": serve(_new_backup, _work),
        "backup.list": serve(
            lambda m: backups.ListBackups(text(m, "project"), text(m, "source")),
            lambda found: {"backups": [plain(each) for each in found]},
        ),
        "backup.show": serve(
            lambda m: backups.ShowBackup(m["name"], text(m, "project")), lambda found: {"backup": plain(found)}
        ),
        "backup.status": serve(
            lambda m: backups.ShowProtection(text(m, "project")),
            lambda found: {"sources": [plain(each) for each in found]},
        ),
        "backup.verify": serve(lambda m: backups.VerifyBackup(m["name"], project(m), bool(m.get("restore"))), _work),
        "backup.delete": serve(lambda m: backups.DeleteBackup(m["name"], project(m)), _work),
        "backup.scan": serve(
            lambda m: backups.ScanBackups(),
            lambda scan: {"backups": [plain(each) for each in scan.found], "problems": list(scan.problems)},
        ),
        "backup.restore-new-server": serve(_new_server, server_work),
        "backup.restore-new-volume": serve(_new_volume, volume_work),
        "backup.restore-into-server": serve(
            lambda m: backups.RestoreIntoServer(m["name"], project(m), m["target"], words(m, "disks")), server_work
        ),
        "backup.restore-into-volume": serve(
            lambda m: backups.RestoreIntoVolume(m["name"], project(m), m["target"], _disk(m)), volume_work
        ),
        "backup-schedule.create": serve(
            lambda m: backups.CreateSchedule(m["name"], project(m), _settings(m)), _schedule
        ),
        "backup-schedule.set": serve(lambda m: backups.SetSchedule(m["name"], project(m), _settings(m)), _schedule),
        "backup-schedule.delete": serve(lambda m: backups.DeleteSchedule(m["name"], project(m)), _schedule),
        "backup-schedule.list": serve(
            lambda m: backups.ListSchedules(text(m, "project")),
            lambda found: {"schedules": [_schedule(each)["schedule"] for each in found]},
        ),
    }


def _texts(message: Message, *names: str) -> dict[str, Any]:
    return {name: text(message, name) for name in names}


def _disk(message: Message) -> str:
    return next(iter(words(message, "disks")), "")


def _new_backup(message: Message) -> backups.CreateBackup:
    lock_s, full = int(message.get("lock_s") or 0), bool(message.get("full"))
    return backups.CreateBackup(
        project=project(message), lock_s=lock_s, full=full, **_texts(message, "name", "server", "volume", "id")
    )


def _new_server(message: Message) -> backups.RestoreNewServer:
    rest = {"disks": words(message, "disks"), "stopped": bool(message.get("stopped"))}
    options: dict[str, Any] = {**_texts(message, "zone", "network", "id"), **rest}
    return backups.RestoreNewServer(message["name"], project(message), message["target"], **options)


def _new_volume(message: Message) -> backups.RestoreNewVolume:
    options = _texts(message, "zone", "near", "type", "id")
    return backups.RestoreNewVolume(message["name"], project(message), message["target"], _disk(message), **options)


def _settings(message: Message) -> ScheduleSettings:
    values: dict[str, Any] = {field.name: message.get(field.name) for field in fields(ScheduleSettings)}
    for name in ("servers", "volumes", "tags"):
        values[name] = tuple(filter(None, values[name])) if values[name] else None
    return ScheduleSettings(**values)


def _work(work: backups.BackupWork) -> Answer:
    return {"backup": plain(work.backup), "task": work.task_id}


def _schedule(details: backups.ScheduleDetails) -> Answer:
    return {"schedule": {**plain(details.record), "covers": list(details.covers), "next_s": details.next_s}}
