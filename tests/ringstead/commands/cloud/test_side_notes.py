"""A note or a warning beside a command's result never makes that command fail or hang."""

from __future__ import annotations

from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from ringstead.commands import access, identities
from ringstead.commands.cloud import quotas
from ringstead.commands.cloud.database_parts import note_parts
from ringstead.commands.cloud.session import Session
from ringstead.errors import ClusterDown


@pytest.fixture
def session(tmp_path: Path) -> Session:
    return Session(tmp_path, None, as_json=False, wait=False)


def test_a_list_does_not_fail_for_its_note(session, monkeypatch, capsys):
    """The list is printed by then."""

    def lose_controller(_request):
        raise ClusterDown("no controller answers")

    monkeypatch.setattr(session, "send", lose_controller)
    note_parts(session, [{"id": "1234", "name": "web"}])
    assert "no controller answers" in capsys.readouterr().err


def test_a_quota_does_not_wait_for_a_silent_object_store(session, monkeypatch, capsys):
    """Commands for servers work without it."""

    @asynccontextmanager
    async def silent_store(_settings):
        with trio.fail_after(2):
            await trio.sleep_forever()
        yield

    monkeypatch.setattr(access.Target, "settings", lambda _self: None)
    monkeypatch.setattr(access, "open_store", silent_store)
    monkeypatch.setattr("ringstead.processes.logs.set_up", lambda *_: None)
    monkeypatch.setattr(identities, "LOOKUP_TIMEOUT_S", 0.0)
    quotas._warn_if_unknown(session, "shop")
    assert "cannot check that project shop exists" in capsys.readouterr().err
