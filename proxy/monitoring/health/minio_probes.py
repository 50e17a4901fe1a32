"""MinIO's health probes, so that `mc ready`, compose files and load balancers keep working after a migration.

Only unsigned requests come here: a bucket may still be called `minio`.

Source: `Healthy` of MinIO's client library madmin-go, which `mc ready` calls. It looks at the status alone.

Invariant: anybody may ask, so no answer names a machine.
"""

from __future__ import annotations

from typing import Final

from proxy.http.message import Refusal, Request, Response
from proxy.monitoring.health.verdict import HealthVerdict, Level

_LIVE: Final = b"/minio/health/live"
_READY: Final = b"/minio/health/ready"
_WRITES: Final = b"/minio/health/cluster"
_READS: Final = b"/minio/health/cluster/read"
PATHS: Final = frozenset((_LIVE, _READY, _WRITES, _READS))
_TEXT: Final = (b"Content-Type", b"text/plain; charset=utf-8")


def answer(request: Request, worker_problem: str, verdict: HealthVerdict | None) -> Response:
    """The answer to a request for one of PATHS. `worker_problem`: why this worker cannot serve; empty if it can."""
    if b"maintenance=true" in request.query:
        return Refusal(501, "maintenance=true is not supported; ask `ringstead status` before stopping a node", [_TEXT])
    problem = "" if request.path == _LIVE else worker_problem or _cluster_problem(request.path, verdict)
    return Refusal(503, problem, [_TEXT]) if problem else Response(200, [])


def _cluster_problem(path: bytes, verdict: HealthVerdict | None) -> str:
    if path == _READY:
        return ""
    if verdict is None:
        return "starting"
    if path == _READS:
        return "" if verdict.readable else "some data cannot be read"
    return "some requests fail" if verdict.level is Level.FAILING else ""
