"""A listening socket that the supervisor holds for a service, so that clients wait in its backlog between two runs."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Final

LISTENER_VARIABLE: Final = "RINGSTEAD_LISTENER_FD"


class HeldSocket:
    """The supervisor's end. `descriptor` is a socket that it has inherited."""

    def __init__(self, path: Path, descriptor: int | None = None) -> None:
        self._path = path
        self.listener = None if descriptor is None else socket.socket(fileno=descriptor)

    def listen(self) -> int | None:
        """Return the socket's descriptor, after binding it anew if the path does not lead to it.

        Returns None if that fails. The service then tries it too, and says what is wrong.
        """
        try:
            if self.listener is None or self.listener.getsockname() != str(self._path) or not self._path.is_socket():
                self.close()
                self._path.parent.mkdir(parents=True, exist_ok=True)
                self._path.unlink(missing_ok=True)
                self.listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
                self.listener.bind(str(self._path))
                self.listener.listen(socket.SOMAXCONN)
        except OSError:
            self.close()
            return None
        return self.listener.fileno()

    def close(self) -> None:
        """Stop listening, which disconnects the clients that wait."""
        if self.listener is not None:
            self.listener.close()
        self.listener = None


def take_listener() -> socket.socket | None:
    """Return the socket that the supervisor has passed to this process, if any. Its own children don't get it."""
    number = os.environ.pop(LISTENER_VARIABLE, "")
    if not number:
        return None
    listener = socket.socket(fileno=int(number))
    listener.set_inheritable(False)
    return listener
