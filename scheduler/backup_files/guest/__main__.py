"""Answers the host's questions on the standard input, until the host closes it."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping

from scheduler.backup_files.guest import files
from scheduler.backup_files.guest.file_systems import FileSystem, ReadError, find_all
from scheduler.backup_files.guest.files import Json, NoSuchPath
from scheduler.backup_files.guest.protocol import HEAD, STARTED


def answer(file_systems: Mapping[str, FileSystem], question: Json) -> tuple[Json, bytes]:
    """Return the reply to a question, and the content of files that goes with it."""
    try:
        if not question["path"].strip("/"):
            return {"path": "/", "is_folder": True, "file_systems": [*map(_describe, file_systems.values())]}, b""
        path = files.locate(file_systems, question["path"])
        if question["is_download"]:
            reply, content = files.batch(path, question["after"], question["offset"])
        else:
            reply, content = files.listing(path, question["after"], question["prefix"]), b""
        shown = files.shown(path)
        return {"path": shown, "warning": file_systems[shown.split("/")[1]].warning, **reply}, content
    except ReadError as error:
        return {"problem": str(error), "is_missing": isinstance(error, NoSuchPath)}, b""
    except OSError as error:
        return {"problem": f"{question['path']}: it can't be read ({error.strerror})"}, b""


def _describe(each: FileSystem) -> Json:
    return {name: getattr(each, name) for name in ("name", "kind", "label", "size_bytes", "disk_number", "problem")}


def main() -> None:
    """Find the file systems, and serve questions."""
    port = sys.stdout.buffer
    port.write(STARTED)
    port.flush()
    file_systems = find_all()
    for line in sys.stdin.buffer:
        reply, content = answer(file_systems, json.loads(line))
        text = json.dumps(reply).encode()
        port.write(HEAD.pack(len(text), len(content)) + text + content)
        port.flush()


if __name__ == "__main__":
    main()
