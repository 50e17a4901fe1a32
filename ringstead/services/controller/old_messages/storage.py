"""Old messages about volume types and moves."""

from __future__ import annotations

from ringstead.services.controller.old_messages.reading import Message, Reader, project, text, words
from scheduler.requests.storage import DeleteVolumeType, ListStorage, ListVolumeTypes, SetVolumeType
from scheduler.requests.volumes import MoveVolume


def storage_readers() -> dict[str, Reader]:
    return {
        "volume.move": _move,
        "volume-type.set": lambda m: SetVolumeType(
            m["name"], words(m, "srs"), words(m, "tags"), bool(m.get("existing"))
        ),
        "volume-type.delete": lambda m: DeleteVolumeType(m["name"]),
        "volume-type.list": lambda m: ListVolumeTypes(),
        "storage.list": lambda m: ListStorage(),
    }


def _move(message: Message) -> MoveVolume:
    where = {name: text(message, name) for name in ("zone", "pool", "sr", "near")}
    return MoveVolume(message["name"], project(message), type=message.get("type"), **where)
