"""Messages of the control socket about volume types and moves, as requests of the cloud service. Translation only."""

from __future__ import annotations

from ringstead.processes.control import Operation
from ringstead.services.controller.answers import plain, volume_work
from ringstead.services.controller.messages import Message, Serve, project, text, words
from scheduler.service.volume_types import DeleteVolumeType, ListStorage, ListVolumeTypes, SetVolumeType
from scheduler.service.volumes import MoveVolume


def storage_operations(serve: Serve) -> dict[str, Operation]:
    """By name."""
    return {
        "volume.move": serve(_move, volume_work),
        "volume-type.set": serve(
            lambda m: SetVolumeType(m["name"], words(m, "srs"), words(m, "tags"), bool(m.get("existing"))),
            lambda found: {"type": plain(found)},
        ),
        "volume-type.delete": serve(lambda m: DeleteVolumeType(m["name"]), lambda found: {"type": plain(found)}),
        "volume-type.list": serve(
            lambda m: ListVolumeTypes(), lambda found: {"types": [plain(each) for each in found]}
        ),
        "storage.list": serve(lambda m: ListStorage(), lambda found: {"srs": [plain(each) for each in found]}),
    }


def _move(message: Message) -> MoveVolume:
    where = {name: text(message, name) for name in ("zone", "pool", "sr", "near")}
    return MoveVolume(message["name"], project(message), type=message.get("type"), **where)
