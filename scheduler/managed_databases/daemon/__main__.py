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
    """Read one call from a connection, send the answer, and close it."""
    with suppress(OSError), peer, peer.makefile("rb") as given:
        peer.sendall(wire.respond(given.read(CALL_BYTES_MAX), instance.answer))


def main() -> None:
    """Run the daemon until SIGTERM or SIGINT."""
    os.umask(0o077)
    account = pwd.getpwnam("postgres")
    (programs,) = Path("/usr/lib/postgresql").glob("*/bin")
    machine = Machine(
        volume=Path("/volume"),
        runtime=Path("/run/ringstead"),
        programs=programs,
        account=(account.pw_uid, account.pw_gid),
        port=5432,
        hosts=Path("/run/hosts"),
    )
    instance = Instance(machine, Volume(machine))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    signal.signal(signal.SIGINT, signal.default_int_handler)  # if it stayed ignored, the programs would ignore it too
    with suppress(KeyboardInterrupt), socket.socket(socket.AF_UNIX) as listener:
        SOCKET.unlink(missing_ok=True)
        listener.bind(str(SOCKET))
        listener.listen()
        instance.start()
        while True:
            peer, _ = listener.accept()
            Thread(target=_answer, args=(peer, instance), daemon=True).start()
    instance.stop()


if __name__ == "__main__":
    main()
