"""A file reader without a VM: the guest's program on a folder of this machine, through the host's checks."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from scheduler.backup_files import names
from scheduler.backup_files.dialogue import decode_reply
from scheduler.backup_files.guest import files
from scheduler.backup_files.model import Question, Reply


def ask_folder(root: Path, question: Question) -> Reply:
    """Answer as if `root` were the backup. Paths must exist, and have no links."""
    path, after, prefix = (
        names.unescape(text).decode(errors="surrogateescape")
        for text in (question.path, question.after, question.prefix)
    )
    if question.is_download:
        reply, content = files.batch(f"{root}{path}", after, question.offset)
    else:
        reply, content = files.listing(f"{root}{path}", after, prefix), b""
    return decode_reply(json.dumps({"path": path, **reply}).encode(), content)


def tar_accepts(archive: bytes) -> bool:
    """Tell whether the real `tar` unpacks an archive without an error. Asserts that it finds a member."""
    done = subprocess.run(["tar", "-xvO"], input=archive, capture_output=True, check=False)
    assert b"/\n" in done.stderr, done.stderr
    return done.returncode == 0
