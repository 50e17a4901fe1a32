"""The daemon: answers calls on a socket until SIGTERM, and then shuts the engine down.

Starting Python for each call would take seconds under emulation. So `ringstead-guest` only connects to this socket.
"""

from __future__ import annotations

import os
import pwd
import signal
import socket
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Final

from scheduler.managed_databases.daemon import wire
from scheduler.managed_databases.daemon.instance import Instance
from scheduler.managed_databases.daemon.machine import Machine
from scheduler.managed_databases.daemon.volume import Volume

SOCKET: Final = Path("/run/ringstead.socket")
CALL_BYTES_MAX: Final = 4 << 20


def _answer(peer: socket.socket, instance: Instance) -> None:
    with suppress(OSError), peer, peer.makefile("rb") as given:
        peer.sendall(wire.respond(given.read(CALL_BYTES_MAX), instance.answer))


def main() -> None:
    os.umask(0o077)
    account = pwd.getpwnam("postgres")
    (programs,) = Path("/usr/lib/postgresql").glob("*/bin")
    owner = (account.pw_uid, account.pw_gid)
    machine = Machine(Path("/volume"), Path("/run/ringstead"), programs, owner, 5432, Path("/run/hosts"))
    instance = Instance(machine, Volume(machine))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # if it stayed ignored, the programs would ignore it too
    with suppress(KeyboardInterrupt), socket.socket(socket.AF_UNIX) as listener:
        SOCKET.unlink(missing_ok=True)
        listener.bind(str(SOCKET))
        listener.listen()
        instance.start()
        while True:
            Thread(target=_answer, args=(listener.accept()[0], instance), daemon=True).start()
    instance.stop()


if __name__ == "__main__":
    main()
