"""The client's end of `ringstead.processes.control`. It needs no event loop, which commands would have to import."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from typing import Any, Final, TypeAlias

from ringstead.errors import ClusterDown
from ringstead.processes.sockets import reachable

ANSWER_BYTES_MAX: Final = 16 * 1024**2
LOST: Final = "the controller failed before it answered; check whether the request was carried out before you repeat it"

Answer: TypeAlias = dict[str, Any]


def control_path(socket_dir: Path, name: str) -> Path:
    return socket_dir / f"{name}.control"


def gateway_path(socket_dir: Path) -> Path:
    """Return the socket at which a node's agent takes requests for the active controller
    (`ringstead.node.controllers.gateway`).
    """
    return socket_dir / "controller-gateway.sock"


def active_controller_path(socket_dir: Path) -> Path:
    """The socket that leads to the active controller, on a node or on any other machine."""
    gateway = gateway_path(socket_dir)
    return gateway if gateway.exists() else control_path(socket_dir, "controller")


def ask(path: Path, operation: str, timeout_s: float = 10.0, **arguments: Any) -> Answer:
    """Ask the process that listens at `path`. Blocks. Raises ClusterDown when none answers in time."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(timeout_s)
            connection.connect(reachable(path))
            connection.sendall(json.dumps({"do": operation, **arguments}).encode() + b"\n")
            received = bytearray()
            while not received.endswith(b"\n"):
                piece = connection.recv(1 << 20)
                received += piece
                if not piece or len(received) > ANSWER_BYTES_MAX:
                    break
        answer = json.loads(received)
    except (OSError, ValueError) as error:
        raise ClusterDown(f"{path}: no answer ({getattr(error, 'strerror', None) or error})") from error
    if not isinstance(answer, dict):
        raise ClusterDown(f"{path}: the answer is malformed")
    return answer
