"""Giving a tree of files to a user, without touching those that are right.

Problem: `chown` renews a file's ctime even if the owner stays the same. A copy of a disk on the ring takes a new ctime for a
restore from a backup, and has no vote until it has been compared with the others.

Invariant: no file is changed without need. Only the disk service opens copies, so their group does not matter.
"""

from __future__ import annotations

import os
from pathlib import Path


def give_tree(top: Path, user: int, group: int) -> None:
    """Give a file, or a folder with all below it, to this user and group. Only `top` may be a link. Raises OSError."""
    from scheduler.libvirt.agent.storage.label import LABEL  # most commands never load the scheduler
    from scheduler.libvirt.calls.ring import FOLDER

    about = top.stat()
    if (about.st_uid, about.st_gid) != (user, group):
        os.chown(top, user, group)
    if not top.is_dir():
        return
    with_copies: set[Path] = set()
    for parent, folders, files, descriptor in os.fwalk(top):
        if LABEL in files:
            with_copies.add(Path(parent, FOLDER))
        for name in (*folders, *files):
            about = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
            if (about.st_uid, about.st_gid) == (user, group):
                continue
            if about.st_uid == user and any(map(Path(parent, name).is_relative_to, with_copies)):
                continue
            os.chown(name, user, group, dir_fd=descriptor, follow_symlinks=False)
