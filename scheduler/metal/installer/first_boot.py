"""A new node's first boot: it asks the cluster for a join token, joins, and then forgets the installer's secret.

Problem: the power can fail anywhere, and `node join` refuses a machine with leftovers.

Idea: `node join` writes node.toml last. With that file, the node only has to be started. Without it, all that an earlier
attempt left is removed, and the cluster gives this boot a new token. Kept disks are never emptied.
"""

from __future__ import annotations

import json
import logging
import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from scheduler.formats.installer_protocol import Caller, Join, Order
from scheduler.metal.installer.calling import TOO_OLD, Session
from scheduler.metal.installer.cluster import Cluster
from scheduler.metal.installer.node_files import FIRST_BOOT_FILE, FirstBoot
from scheduler.metal.installer.work import InstallError, Progress, log, run

NODE_FILE: Final = "etc/ringstead/node.toml"
STATE_FOLDERS: Final = ("var/lib/ringstead", "var/lib/ringstead-compute")
TRY_NEXT: Final = ("does not answer", "has no record of the device")
"""One of these is in the line of `node join` when another node's token is worth a try."""


class Joiner:
    """Makes a newly installed system a node. `root` is that system's root folder."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._settings = FirstBoot(**json.loads((root / FIRST_BOOT_FILE).read_text()))
        self._is_node = False
        self._has_tried = False
        cluster = Cluster(self._settings.servers, self._settings.ca)
        self.session = Session(cluster, self._settings.secret, self._carry_out)

    def call(self) -> bool:
        """Call the cluster once. Returns True when it is finished with this machine; the secret is then deleted.

        A node that an earlier boot has joined is started first.
        """
        if not self._has_tried and (self._root / NODE_FILE).exists():
            try:
                self._start()
            except InstallError as error:
                log.info("%s", error)  # the next order tries again, and reports it
        report = self.session.report
        is_node = self._is_node and not self.session.is_working
        reply = self.session.call(Caller.NODE if is_node else Caller.SYSTEM, report)
        if not is_node or reply is None or reply.order is not None:
            return False
        (self._root / FIRST_BOOT_FILE).unlink()
        return True

    def _carry_out(self, order: Order, progress: Progress) -> None:
        """Carry out an order to join: run `node join`, or only start the node if that has finished before."""
        if order.join is None:
            raise InstallError(TOO_OLD)
        progress.begin("joining the cluster")
        if not (self._root / NODE_FILE).exists():
            self._join(order.join, progress)
        elif not self._is_node:
            self._start()

    def _disks(self, points: Sequence[str]) -> list[Path]:
        """Return the paths of these mount points of data disks. Raises InstallError if one is not mounted."""
        paths = [self._root / point.lstrip("/") for point in points]
        if missing := [path for path in paths if not path.is_mount()]:
            raise InstallError(f"the data disk of {missing[0]} is not mounted; see `journalctl -b` on the machine")
        return paths

    def _join(self, order: Join, progress: Progress) -> None:
        """Run `node join` with one token after another, until one works or fails for a reason that all would share.

        What an earlier attempt has left is removed before each. Raises InstallError.
        """
        self._has_tried = True
        kept = self._disks(self._settings.kept)
        formatted = self._disks(self._settings.formatted)
        state_folders = [self._root / name for name in STATE_FOLDERS]
        failure = "the order has no token"
        for token in order.tokens:
            progress.advance(0)
            for folder in (*state_folders, *formatted):
                _empty(folder)
            try:
                run("ringstead", "node", "join", "-", *order.options, *kept, *formatted, given=token)
            except InstallError as error:
                failure = str(error).removeprefix("ringstead: ").replace(token, "TOKEN")
                log.info("%s", failure)
                if (self._root / NODE_FILE).exists() or not _is_worth_another_token(failure):
                    break
            else:
                self._become_node()
                return
        raise InstallError(failure)

    def _start(self) -> None:
        """Start a node whose `node join` has written node.toml, after giving its files to the user `ringstead`."""
        self._has_tried = True
        # `node join` hands these over after it has written node.toml.
        names = (NODE_FILE, STATE_FOLDERS[0], *self._settings.kept, *self._settings.formatted)
        paths = [self._root / name.lstrip("/") for name in names]
        # `chown -R` would renew every ctime, and copies of disks on the ring would then look restored.
        is_wrong = ("(", "!", "-user", "ringstead", "-o", "!", "-group", "ringstead", ")")
        run("find", *paths, *is_wrong, "-exec", "chown", "-h", "ringstead:", "{}", "+", accept=(1,))
        try:
            run("ringstead", "node", "start")
        except InstallError as error:
            raise InstallError(str(error).removeprefix("ringstead: ")) from None
        self._become_node()

    def _become_node(self) -> None:
        """Sync the disks, and note that the node runs, which the next call reports."""
        os.sync()  # systemd's links, which start the node at the next boot
        self._is_node = True


def _is_worth_another_token(failure: str) -> bool:
    """Tell whether `node join` has failed because of the node that its token names.

    It is another process, whose exit code does not tell that. So this looks at the text of its last line.
    """
    return any(words in failure for words in TRY_NEXT)


def _empty(folder: Path) -> None:
    """Delete all that is in a folder, except `lost+found`."""
    for path in folder.glob("*"):
        if path.is_symlink() or not path.is_dir():
            path.unlink()
        elif path.name != "lost+found":
            shutil.rmtree(path)


def main() -> None:
    """Call the cluster until it has made this system a node, and is finished with it."""
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    joiner = Joiner(Path("/"))
    log.addHandler(joiner.session.log)
    while not joiner.call():
        joiner.session.pause()


if __name__ == "__main__":
    main()
