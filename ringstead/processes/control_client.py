"""The client's end of `ringstead.processes.control`. It needs no event loop, which commands would have to import."""

from __future__ import annotations

import json
import socket
from pathlib import Path
from typing import Any, Final, TypeAlias

from ringstead.errors import ClusterDown
from ringstead.processes.sockets import reachable

ANSWER_BYTES_MAX: Final = 16 * 1024**2

Answer: TypeAlias = dict[str, Any]


def control_path(socket_dir: Path, name: str) -> Path:
    """Where the process of that name listens."""
    return socket_dir / f"{name}.control"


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
