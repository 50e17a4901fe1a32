"""Old messages about backups."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

from ringstead.services.controller.old_messages.reading import Message, Reader, project, text, words
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.requests import backups


def backup_readers() -> dict[str, Reader]:
    return {
        "backup.create": _new_backup,
        "backup.list": lambda m: backups.ListBackups(text(m, "project"), text(m, "source")),
        "backup.show": lambda m: backups.ShowBackup(m["name"], text(m, "project")),
        "backup.status": lambda m: backups.ShowProtection(text(m, "project")),
        "backup.verify": lambda m: backups.VerifyBackup(m["name"], project(m), bool(m.get("restore"))),
        "backup.delete": lambda m: backups.DeleteBackup(m["name"], project(m)),
        "backup.scan": lambda m: backups.ScanBackups(),
        "backup.restore-new-server": _new_server,
        "backup.restore-new-volume": _new_volume,
        "backup.restore-into-server": lambda m: backups.RestoreIntoServer(
            m["name"], project(m), m["target"], words(m, "disks")
        ),
        "backup.restore-into-volume": lambda m: backups.RestoreIntoVolume(m["name"], project(m), m["target"], _disk(m)),
        "backup-schedule.create": lambda m: backups.CreateSchedule(m["name"], project(m), _settings(m)),
        "backup-schedule.set": lambda m: backups.SetSchedule(m["name"], project(m), _settings(m)),
        "backup-schedule.delete": lambda m: backups.DeleteSchedule(m["name"], project(m)),
        "backup-schedule.list": lambda m: backups.ListSchedules(text(m, "project")),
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
