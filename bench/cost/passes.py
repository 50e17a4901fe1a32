"""A pass: a fixed number of requests under one meter, and its counts for each request.

Requests go out in waves, one on each connection, which keeps batch sizes alike. Passes are short, so a timer fires in
few of them and the lower quartile leaves it out. Subtracting the idle rate was rejected: timers come in bursts.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from http.client import HTTPResponse
from itertools import count
from typing import Final

from bench.bodies import draw_bodies
from bench.cost.meters import Key, Meter, Operation
from bench.dialects import dialect_of
from bench.load import TIMEOUT_S, WrongAnswerError, send_each
from bench.plan import object_name
from bench.systems.base import wait_s
from bench.systems.ringstead import Ringstead
from bench.workloads import KIB, Workload

BUCKET: Final = "cost"
READ_COUNT: Final = 256
"""Objects that GET reads."""
SETTLE_S: Final = 0.02
"""The third replica finishes after the answer, and its work belongs to the pass."""
BURST_END_S: Final = 0.2
"""After so long, the last rows of the uploads that a DELETE needs are written."""

Costs = dict[Key, float]


class Client:
    """Sends the passes' requests to one running cluster."""

    def __init__(self, system: Ringstead) -> None:
        self.system = system
        self._bodies = draw_bodies(4 * KIB)
        self._numbers = count()
        send_each(system.port, [dialect_of(system, "s3").head("PUT", BUCKET)], 1)
        send_each(system.port, self._requests("PUT", READ_COUNT))

    def measure(self, meter: Meter, workload: Workload, request_count: int) -> Costs:
        """One pass. A single connection is slower, and sends an eighth of the requests."""
        wave_count = max(request_count // max(workload.connections, 8), 1)
        with self._prepared(workload, wave_count) as work:
            counts = meter(self.system.services(), work)
        return {key: total / (wave_count * workload.connections) for key, total in counts.items()}

    @contextmanager
    def _prepared(self, workload: Workload, wave_count: int) -> Iterator[Operation]:
        """The work of one pass. Its requests are signed, and its connections have been used."""
        with ExitStack() as stack:
            address = ("127.0.0.1", self.system.port)
            size = workload.connections
            connections = [stack.enter_context(socket.create_connection(address, TIMEOUT_S)) for _ in range(size)]
            waves = [self._requests(workload.method, size) for _ in range(1 + wave_count)]
            if workload.method == "DELETE":
                wait_s(BURST_END_S)
            send_waves(connections, waves[:1])
            yield lambda: send_waves(connections, waves[1:])

    def _requests(self, method: str, request_count: int) -> list[bytes]:
        head, bodies = dialect_of(self.system, "s3").head, self._bodies
        numbers = [next(self._numbers) for _ in range(request_count)]
        if method == "GET":
            return [head("GET", BUCKET, object_name(number % READ_COUNT)) for number in numbers]
        puts = [head("PUT", BUCKET, object_name(n), body_bytes=bodies.size_bytes) + bodies.body(n) for n in numbers]
        if method == "PUT":
            return puts
        send_each(self.system.port, puts)
        return [head("DELETE", BUCKET, object_name(number)) for number in numbers]


def send_waves(connections: Sequence[socket.socket], waves: Sequence[Sequence[bytes]]) -> None:
    """Send a request on each connection and read the answers, wave by wave. Raises WrongAnswerError."""
    for wave in waves:
        for connection, request in zip(connections, wave, strict=True):
            connection.sendall(request)
        for connection in connections:
            with HTTPResponse(connection) as answer:
                answer.begin()
                body = answer.read()
                if answer.status not in (200, 204):
                    raise WrongAnswerError(f"{answer.status} {body[:200]!r}")
    wait_s(SETTLE_S)
