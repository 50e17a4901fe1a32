"""proxy.http.stages: requests that are ready together take turns, and stay independent."""

from __future__ import annotations

from contextvars import ContextVar

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from proxy.http import stages
from proxy.http.body import LengthBody
from proxy.http.head import HttpError
from proxy.http.limits import HttpLimits
from proxy.http.message import Request, Response
from tests.proxy.http.serving import echo, send_together, serving

COUNT = 12
GETS = [b"GET /%d HTTP/1.1\r\nHost: h\r\n\r\n" % number for number in range(COUNT)]
PUT = b"PUT / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n"
PATH: ContextVar[bytes] = ContextVar("path")


@pytest.mark.parametrize("waits", [False, True])
async def test_a_cohort_passes_each_stage_together(waits: bool) -> None:
    """No request enters a stage before all have left the one before, also once they are known to wait."""
    steps: list[int] = []

    async def handler(request: Request) -> Response:
        assert request.in_cohort
        for stage in (stages.AUTHORIZE, stages.OPERATE, stages.DESCRIBE):
            await stages.enter(stage)
            steps.append(stage)
            if waits and stage == stages.OPERATE:
                await trio.lowlevel.checkpoint()
        return Response(200)

    async with serving(handler) as running, running.clients(COUNT) as clients:
        for _ in range(3):
            steps.clear()
            send_together(clients, GETS)
            assert {(await client.answer()).status for client in clients} == {200}
        assert steps == sorted(steps)


@pytest.mark.parametrize(("count", "cohorts"), [(1, True), (COUNT, False)])
async def test_lone_requests_and_other_servers_have_no_stages(count: int, cohorts: bool) -> None:
    """A handler that was not written for stages never changes tasks."""

    async def handler(request: Request) -> Response:
        await trio.lowlevel.checkpoint()
        return Response(200, [], b"%d" % request.in_cohort)

    async with serving(handler, cohorts=cohorts) as running, running.clients(count) as clients:
        for _ in range(3):
            send_together(clients, GETS[:count])
            assert {(await client.answer()).body for client in clients} == {b"0"}


_STEP = st.sampled_from([*range(stages.STAGE_COUNT), "wait", "wait", "time out", "fail"])


@pytest.mark.medium
@given(st.lists(st.lists(_STEP, max_size=5), min_size=6, max_size=6))
def test_any_mix_of_stages_and_waits_keeps_requests_apart(plans: list[list[int | str]]) -> None:
    """Each request keeps its context variables, cancel scopes and errors, pipelined or not."""

    async def handler(request: Request) -> Response:
        token = PATH.set(request.path)
        for step in plans[int(request.path[1:])]:
            if step == "fail":
                raise HttpError(400, PATH.get().decode())
            if step == "wait":
                await trio.lowlevel.checkpoint()
            elif step == "time out":
                with trio.move_on_after(0):
                    await trio.sleep_forever()
            else:
                await stages.enter(int(step))
        path = PATH.get()
        PATH.reset(token)
        return Response(200, [], path)

    async def run() -> None:
        async with serving(handler) as running:
            async with running.clients(len(plans)) as clients:
                for depth in (1, 2):
                    send_together(clients, [request * depth for request in GETS[: len(plans)]])
                    for number, client in list(enumerate(clients)) * depth:
                        assert (await client.answer()).body.strip() == b"/%d" % number
            await running.is_idle()

    trio.run(run)


async def invite_and_echo(request: Request) -> Response:
    assert isinstance(request.body, LengthBody)
    token = PATH.set(request.path)
    try:
        await request.body.invite()
    finally:
        PATH.reset(token)
    return await echo(request)


async def test_a_body_that_never_comes_holds_up_nobody_and_times_out() -> None:
    """A request that is parked for its body ends like one that waits in `read`."""
    limits = HttpLimits()
    async with serving(invite_and_echo, limits) as running, running.clients(COUNT) as clients:
        send_together(clients, [PUT] * COUNT)
        assert {(await client.answer()).status for client in clients} == {100}
        silent, gone, *others = clients
        await gone.stream.send_eof()
        assert await gone.is_closed()
        for client in others:
            await client.send(b"body")
            assert (await client.answer()).body.endswith(b"body")
        for _ in range(2):
            running.server._sweep_once(limits.body_idle_s + 1)
        assert (await silent.answer()).status == 408


async def test_a_stopped_server_closes_requests_that_are_parked_for_a_body() -> None:
    """After the deadline the request is closed, in its own context."""
    async with serving(invite_and_echo) as running, running.clients(2) as (quick, silent):
        send_together([quick, silent], [PUT] * 2)
        assert (await quick.answer()).status == (await silent.answer()).status == 100
        await quick.send(b"body")
        assert (await quick.answer()).status == 200
        running.server.stop(0)
        assert await silent.is_closed()
        assert running.server.statistics().failed == 0
