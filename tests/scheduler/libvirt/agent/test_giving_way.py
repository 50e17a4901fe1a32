"""Long work under a server's lock ends when the server is to be switched."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
import trio.testing

from scheduler.drivers.hypervisor import TryAgain
from scheduler.libvirt.agent.host import GIVE_WAY_S, Host
from scheduler.libvirt.agent.settings import AgentSettings
from scheduler.libvirt.wire import Access


async def test_only_long_work_on_that_server_is_interrupted(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """A snapshot that is about to end does so; a copy of minutes is given up."""
    host = Host(AgentSettings(name="h", folder=tmp_path, listen="", libvirt_uri="test:///default"), Access(b""))

    async def work(interrupted: str, takes_s: float) -> None:
        with host.giving_way("s1"):
            host.interrupt(interrupted)
            await trio.sleep(takes_s)

    await work("s2", 600)
    await work("s1", GIVE_WAY_S / 2)
    began = trio.current_time()
    with pytest.raises(TryAgain):
        await work("s1", 600)
    assert trio.current_time() - began == GIVE_WAY_S
