"""How the commands for servers and volumes print."""

from __future__ import annotations

import json
from dataclasses import dataclass
from operator import itemgetter
from pathlib import Path
from typing import Any, ClassVar

import click
import pytest
import trio
from click.testing import CliRunner

from ringstead.cli import cli
from ringstead.commands.cloud.client import Controller, OldController
from ringstead.commands.cloud.following import REFUSALS_MAX
from ringstead.commands.cloud.printing import say, show_list, state_text
from ringstead.commands.cloud.quotas import quota
from ringstead.commands.sizes import LIMIT, SIZE
from ringstead.errors import RingsteadError, UsageError
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import OPERATOR, control_operations
from scheduler.requests.base import InProject
from scheduler.requests.hosts import ListAggregates
from scheduler.requests.images import ListFlavors
from scheduler.requests.server_changes import ResizeServer
from tests.scheduler.lifecycle.world import World

POOLS = [{"id": "0123456789", "name": "west", "hosts": 3}, {"id": "9876543210", "name": "east", "hosts": 12}]


def test_a_list_is_a_table_for_people(capsys: pytest.CaptureFixture[str]) -> None:
    """A column is a property, or what is made of the thing; numbers are aligned to the right."""
    show_list(
        POOLS,
        {"ID": lambda each: each["id"][:3], "NAME": itemgetter("name"), "HOSTS": itemgetter("hosts")},
        right=["HOSTS"],
        as_json=False,
    )
    heading, *rows = capsys.readouterr().out.splitlines()
    assert heading.split() == ["ID", "NAME", "HOSTS"]
    assert [row.split() for row in rows] == [["012", "west", "3"], ["987", "east", "12"]]
    assert {len(row.rstrip()) for row in (heading, *rows)} == {len(heading.rstrip())}


def test_a_list_is_whole_for_programs(capsys: pytest.CaptureFixture[str]) -> None:
    """`--json` leaves nothing out and shortens nothing, in the same order."""
    show_list(POOLS, {"ID": lambda each: each["id"][:3]}, as_json=True)
    assert json.loads(capsys.readouterr().out) == POOLS


def test_an_answer_is_a_line_or_the_whole(capsys: pytest.CaptureFixture[str]) -> None:
    """People read a sentence, programs what the controller said."""
    say({"pool": POOLS[0]}, "pool west is there", as_json=False)
    assert capsys.readouterr().out == "pool west is there\n"
    say({"pool": POOLS[0]}, "pool west is there", as_json=True)
    assert json.loads(capsys.readouterr().out) == {"pool": POOLS[0]}


def test_a_state_says_what_is_being_done() -> None:
    """A thing that is at rest has its state alone."""
    assert state_text({"state": "active", "task": None}) == "active"
    assert state_text({"state": "active", "task": {"verb": "migrate"}}) == "active (migrate)"


def test_a_limit_may_be_none() -> None:
    """-1 lifts a quota of bytes as it lifts one of servers; it is no size of a disk."""
    assert [LIMIT.convert(text, None, None) for text in ("-1", "0", "2G")] == [-1, 0, 2 << 30]
    with pytest.raises(click.BadParameter, match="not a size"):
        SIZE.convert("-1", None, None)
    with pytest.raises(click.BadParameter, match="not a size"):
        LIMIT.convert("-2", None, None)


def test_waiting_ends_when_somebody_has_to_do_something() -> None:
    """A deletion that is refused again and again is waited for half a minute; then the reason is an error."""
    refusals = iter(range(REFUSALS_MAX + 5))

    class Refusing(Controller):
        def ask(self, operation: str, **arguments: Any) -> dict[str, Any]:
            task = {"state": "open", "verb": "delete volume", "stage": "destroy", "progress": 0.0, "attempt": 1}
            return {"task": {**task, "error": "disk 'data' is in the VM 'theirs'", "refusals": next(refusals)}}

    with pytest.raises(RingsteadError, match="disk 'data' is in the VM 'theirs'"):
        Refusing(Path(), None).follow(7, quiet=True)
    assert next(refusals) == REFUSALS_MAX + 1


async def test_quotas_at_a_controller_of_the_last_release(memory_path, monkeypatch, nursery) -> None:
    """They are shown as before; limits that it does not know are refused."""
    shown = {"usage": {"servers": 1}, "quota": {"servers": 3}}

    async def show(_):
        return shown

    await nursery.start(serve_control, memory_path / "old", {"quota.show": show})
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "old")
    result = await trio.to_thread.run_sync(CliRunner().invoke, quota, ["--json"])
    assert json.loads(result.stdout) == shown
    result = await trio.to_thread.run_sync(CliRunner().invoke, quota, ["--routers", "1"])
    assert "restart it" in f"{result.exception} {result.output}"


async def test_a_field_that_an_old_controller_would_ignore_is_not_sent(memory_path, monkeypatch, nursery) -> None:
    """The same request without that field goes as the old message."""
    got = []

    async def resize(message):
        got.append(message["flavor"])
        return {}

    await nursery.start(serve_control, memory_path / "old", {"server.resize": resize})
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "old")
    send = Controller(Path(), None).send
    await trio.to_thread.run_sync(send, ResizeServer("web", "demo", "large"))
    with pytest.raises(OldController, match="restart it"):
        await trio.to_thread.run_sync(send, ResizeServer("web", "demo", "small", revertible=True))
    assert got == ["large"]


async def test_requests_and_typed_answers_cross_the_socket(memory_path, monkeypatch, nursery) -> None:
    """`call` gives what the service gives; a request without released JSON needs no code; a newer one says what to do."""

    @dataclass(frozen=True)
    class Teleport(InProject[None]):
        action: ClassVar[str] = "server.teleport"

    world = World()
    running = world.controller()
    await nursery.start(running.run)
    service = world.service(running)
    await nursery.start(serve_control, memory_path / "new", control_operations(service))
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "new")
    controller = Controller(Path(), None)
    flavors = await trio.to_thread.run_sync(lambda: controller.send(ListFlavors(), typed=True))
    assert flavors
    assert flavors == await service.ask(OPERATOR, ListFlavors())
    assert await trio.to_thread.run_sync(controller.send, ListAggregates()) == {"answer": []}
    with pytest.raises(OldController, match="no request 'Teleport': it runs an earlier release; restart it"):
        await trio.to_thread.run_sync(controller.send, Teleport("web", "demo"))


def test_a_disk_of_no_size_is_refused_before_anything_is_sent() -> None:
    """In a request 0 means the flavor's size."""
    result = CliRunner().invoke(cli, ["server", "create", "web", "--flavor", "small", "--disk", "0"])
    assert isinstance(result.exception, UsageError)
    assert "a disk of 0 bytes" in str(result.exception)
