"""Events over JSON-RPC, and hosts that do not speak it."""

from __future__ import annotations

import json
from typing import Any
from xmlrpc.client import DateTime

import pytest

from scheduler.xen.api.errors import EventsLost
from scheduler.xen.api.json_rpc import read_answer
from scheduler.xensim.network import server
from tests.scheduler.xen.api.test_session import session_of
from tests.scheduler.xen.simulated import Simulation


def records(batch: Any) -> list[Any]:
    """Of a batch of events."""
    return [event["snapshot"] for event in batch["events"]]


async def test_both_protocols_give_the_same(sim: Simulation) -> None:
    """A connection's first call is XML-RPC. Later ones give the same records and errors, with times as strings."""
    async with session_of(sim.pool_settings()) as session:
        first, second = [records(await session.call("event.from", ["VM", "SR"], "", 0.0)) for _ in range(2)]
        assert any(isinstance(each.get("snapshot_time"), DateTime) for each in first)
        assert json.dumps(first, default=str) == json.dumps(second)
        with pytest.raises(EventsLost):
            await session.call("event.from", ["VM"], "999999,0", 0.0)


@pytest.mark.parametrize("status", [200, 404])
async def test_without_json_events_come_as_xml(sim: Simulation, monkeypatch: pytest.MonkeyPatch, status: int) -> None:
    """The caller sees no error, and JSON is tried only once."""
    tries = []

    async def refuse(_server: Any, _pool: Any, _host: Any, exchange: Any) -> None:
        tries.append(await exchange.whole_body())
        await exchange.answer(status, b"<html>", "text/html")

    monkeypatch.setattr(server.Server, "_json", refuse)
    async with session_of(sim.pool_settings()) as session:
        for _ in range(3):
            assert len(records(await session.call("event.from", ["host"], "", 0.0))) == 2
    assert len(tries) == 1


@pytest.mark.parametrize("body", [b"", b"\xff", b"[]", b'{"result": null, "error": ["X"]}', b'{"jsonrpc": "2.0"}'])
def test_other_answers_are_not_read(body: bytes) -> None:
    """Version 1.0 is among them: its failures have a result too."""
    assert read_answer(body) is None
