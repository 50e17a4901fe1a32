"""Stages of a request: where it lets the other requests of its cohort catch up.

Problem: a small request runs about a hundred functions, each once. By the next request, the processor's caches and branch
predictor have lost most of them. Each response also wakes a client, which may take the processor in between.

Idea (cohort scheduling): requests that are ready together pass each stage together. All are parsed, then all are
authenticated, and so on. Each request runs the same code as alone, and shares no result with the others:

    if request.in_cohort:
        await enter(OPERATE)

The task pool (`leaders`) does the scheduling. A stage may be skipped or repeated. No stage waits for a request that is not
ready. See docs/decisions/requests-run-in-cohorts.md.

Invariant: `enter` is never awaited inside a cancel scope or a nursery, because the request may continue in another task.
Subrequests are in no cohort, so they may run anywhere.
"""

from __future__ import annotations

from collections.abc import Generator
from types import coroutine
from typing import Final

STAGE_COUNT: Final = 8
RECEIVE, PARSE, AUTHENTICATE, AUTHORIZE, OPERATE, DESCRIBE, SEND, ACCOUNT = range(STAGE_COUNT)

COHORT_MIN: Final = 4
"""For fewer requests, switching between them costs more than it saves."""


@coroutine
def enter(stage: int) -> Generator[int, None, None]:
    """Continue when the cohort's other requests have reached this stage, or wait for something. Not a checkpoint."""
    yield stage
