"""The messages that earlier command lines sent to the controller, as `2/messages.json` recorded them."""

from __future__ import annotations

import json
import shlex
import uuid
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ringstead.cli import cli
from ringstead.commands.cloud.client import Controller
from ringstead.services.controller import answers, wire
from ringstead.services.controller.old_messages.table import READERS
from ringstead.services.controller.old_messages.writing import old_message
from scheduler.requests.base import Request
from scheduler.requests.guests import CreateConsoleToken
from tests.ringstead.services.controller.test_control_api import asked
from tests.scheduler.lifecycle.world import World

RECORDED = json.loads((Path(__file__).parent / "2" / "messages.json").read_text())
MESSAGES = sorted((each["message"] for each in RECORDED), key=lambda each: each["do"].endswith(("delete", "disown")))
"""Deletions come last, so that the other messages find what they name."""
FIRST_ANSWER = {"keypairs": [{"name": "mine", "id": "k1"}], "pools": [{"name": "p1", "id": "p1"}]} | {
    "servers": [],
    "sources": [],
    "srs": [],
    "used": {"routers": 0, "floating_ips": 0},
}
"""Serves the questions that some commands ask before their main request."""


def meant(message: dict[str, Any]) -> Request[Any]:
    """The request that an old message stands for."""
    return READERS[message["do"]](message)


def world() -> World:
    """A cloud in which the URL of `pool add` leads to a pool that it has already."""
    made = World()
    made.pools["https://127.0.0.1:1"] = next(iter(made.pools.values()))
    return made


@pytest.mark.medium
def test_every_old_message_is_answered_as_its_request_is() -> None:
    """Two equal clouds get all messages, one in the old form and one as request classes. None fails unforeseen."""
    assert {each["do"] for each in MESSAGES} == READERS.keys()
    assert {type(meant(each)) for each in MESSAGES} - answers.WRITERS.keys() == {CreateConsoleToken}
    typed = [json.loads(json.dumps(wire.encode_request(meant(each)))) for each in MESSAGES]
    old = asked(world(), *((each["do"], each) for each in MESSAGES))
    new = asked(world(), *((wire.OPERATION, each) for each in typed))
    for message, one, other in zip(MESSAGES, old, new, strict=True):
        if message["do"] != "server.console-token":  # tokens are random
            assert one == other, message
    assert sum("error" not in each for each in old) > len(old) / 3


@pytest.mark.parametrize(
    "recorded", [each for each in RECORDED if "command" in each], ids=lambda each: each["command"][:40]
)
def test_a_command_asks_for_what_it_asked_for_before(
    recorded: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its request equals the one that the controller makes of the old message."""
    wanted, sent = meant(recorded["message"]), []

    def receive(_: Controller, operation: str, arguments: dict[str, Any], _request: object) -> dict[str, Any]:
        assert operation == wire.OPERATION
        sent.append(wire.decode_request(json.loads(json.dumps(arguments))))
        return {"error": "enough"} if isinstance(sent[-1], type(wanted)) else FIRST_ANSWER

    monkeypatch.setattr(Controller, "_ask", receive)
    monkeypatch.setattr(uuid, "uuid4", lambda: uuid.UUID(int=1))
    monkeypatch.chdir(tmp_path)
    Path("input").write_text(recorded.get("input", ""))
    environment = {"RINGSTEAD_POOL_PASSWORD": "secret", "RINGSTEAD_PROJECT": None}
    result = CliRunner().invoke(cli, shlex.split(recorded["command"]), env=environment)
    assert str(result.exception) == "enough"
    assert sent[-1] == wanted


def test_what_a_command_could_ask_an_old_controller_it_still_can() -> None:
    """Each of those requests has an old message that means the same."""
    for message in MESSAGES:
        found = old_message(meant(message))
        assert found is not None, message
        operation, arguments = json.loads(json.dumps(found))
        assert operation == message["do"]
        assert meant({**arguments, "do": operation}) == meant(message)
