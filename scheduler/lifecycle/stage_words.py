"""What each stage of a task does, in users' words, for the console and the command line.

The stages' own names (`machine.py`) are a stored format, and say little to users: "settle", "seal", "thaw".

Invariants:
- Every stage has words here. A test compares the two tables.
- This module imports nothing of the scheduler, so commands stay fast.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

_UNDO: Final = "rolling back"
_CLEAN: Final = "cleaning up"
_HOST: Final = "choosing a host"
_STORAGE: Final = "choosing storage"
_RESERVE: Final = "reserving capacity"
_FREE: Final = "freeing capacity"
_START: Final = "starting the server"
_STOP: Final = "stopping the server"
_AS_BEFORE: Final = "restoring the power state"
_SNAPSHOT: Final = "taking a snapshot"
_COPY: Final = "copying data"
_FINISH: Final = "finishing"
_MOVE_ENDS: Final = {"settle": "finishing the move", "back": _UNDO}
_BACKUP_ENDS: Final = {"seal": "completing the backup", "fail": _UNDO}
_NEW_SYSTEM: Final = {"eject": "preparing", "prepare": "copying the image", "stop": _STOP, "undo": _UNDO}
_SAVE_IMAGE: Final = {"freeze": _SNAPSHOT, "export": _COPY, "thaw": _CLEAN}
_REPLACE_DISKS: Final = {"fill": _COPY, "exchange": "switching to the restored data"}
_MOVE_SERVERS: Final = {"plan": "planning moves", "wait": "moving servers"}

ONLY_STAGE: Final = "do"
"""The stage of tasks with one step. Their verb says what happens, so it has no entry below."""
STAGE_WORDS: Final[Mapping[str, Mapping[str, str]]] = {
    "build": {
        "claim": _HOST,
        "create": "creating the VM and its disk",
        "attach": "attaching volumes",
        "start": _START,
        "undo": _UNDO,
        "release": _FREE,
    },
    "delete": {"destroy": "deleting the VM", "release": _FREE, "forget": _FINISH},
    "migrate": {"claim": _HOST, "move": "moving to the new host", **_MOVE_ENDS},
    "evacuate": {
        "claim": _HOST,
        "fence": "marking the old host as dead",
        "restart": "recovering on the new host",
        **_MOVE_ENDS,
    },
    "failover": {"claim": _RESERVE, "take": "taking over its disks", "start": _START, **_MOVE_ENDS},
    "resize": {
        "claim": _RESERVE,
        "target": _HOST,
        "move": "moving to the new host",
        **_MOVE_ENDS,
        "stop": _STOP,
        "resize": "applying the size",
        "trim": _FREE,
        "start": _AS_BEFORE,
        "undo": _UNDO,
        "release": _FREE,
        "restart": _AS_BEFORE,
    },
    "rebuild": {
        **_NEW_SYSTEM,
        "swap": "replacing the root disk",
        "configure": "applying settings",
        "start": _AS_BEFORE,
    },
    "rescue": {
        **_NEW_SYSTEM,
        "enter": "attaching the rescue disk",
        "start": _START,
        "leave": _UNDO,
        "restart": _AS_BEFORE,
    },
    "unrescue": {"stop": _STOP, "leave": "removing the rescue disk", "start": _AS_BEFORE},
    "cd": {"check": "preparing", "eject": "ejecting the CD", "insert": "copying the image", "undo": _UNDO},
    "adopt": {"adopt": "registering the VM", "claim": _RESERVE},
    "adopt-vm": {
        "tag": "registering the VM",
        "claim": _RESERVE,
        "cards": "registering NICs",
        "boot": "taking over boot settings",
        "undo": _UNDO,
    },
    "disown": {"disown": "unregistering the VM"},
    "restart": {"wait": "waiting for its turn", "start": _START},
    "capture": {**_SAVE_IMAGE, "undo": _UNDO},
    "volume-adopt": {"adopt": "registering the disk", "claim": _RESERVE},
    "volume-create": {"claim": _STORAGE, "create": "creating the disk", "undo": _UNDO, "release": _FREE},
    "volume-delete": {"destroy": "deleting the disk", "release": _FREE, "forget": _FINISH},
    "volume-move": {"claim": _STORAGE, "copy": _COPY, **_MOVE_ENDS},
    "volume-restore": _REPLACE_DISKS,
    "volume-revert": _REPLACE_DISKS,
    "volume-upload": _SAVE_IMAGE,
    "nic-add": {"undo": _UNDO},
    "network-create": {"undo": _UNDO},
    "backup": {"snapshot": _SNAPSHOT, "export": _COPY, "tidy": _CLEAN, **_BACKUP_ENDS},
    "snapshot-backup": {"find": "finding the snapshot", "export": _COPY, **_BACKUP_ENDS},
    "backup-recover": {"fetch": _COPY, **_BACKUP_ENDS},
    "backup-test": {"restore": "restoring to temporary disks", "fail": _CLEAN},
    "restore": {**_REPLACE_DISKS, "configure": "applying settings", "start": _FINISH},
    "restore-new": {
        "volumes": "restoring volumes",
        "assemble": "setting up the server",
        "start": _FINISH,
        "undo": _UNDO,
    },
    "pool-check": {"exercise": "testing operations", "clean": _CLEAN},
    "drain": _MOVE_SERVERS,
    "level": _MOVE_SERVERS,
}
"""By a task's kind and stage."""


def stage_text(kind: str, stage: str) -> str:
    """Such as "choosing a host". A stage that only a newer controller knows keeps its name."""
    return "working" if stage == ONLY_STAGE else STAGE_WORDS.get(kind, {}).get(stage, stage)
