"""The service `api` loads its code for its first client."""

from __future__ import annotations

import urllib.request
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from bench.systems.base import free_port
from ringstead.api import service
from ringstead.one_machine.http_service import api_url
from ringstead.one_machine.layout import DataDirectory
from ringstead.processes.fork_server import stamps
from ringstead.processes.life import Stop
from ringstead.settings.config import ApiConfig


@pytest.mark.cluster
def test_the_first_client_is_answered(make_cluster) -> None:
    """Until then the scheduler's code is not in memory."""
    cluster = make_cluster("--devices-per-zone", "1", "--workers", "1", api=True)
    [maps] = [Path(f"/proc/{process.pid}/maps") for process in cluster.processes() if process.kind == "api"]
    assert "_sqlite3" not in maps.read_text()
    with urllib.request.urlopen(api_url(DataDirectory(cluster.data)), timeout=60) as answer:
        assert answer.status == 200
    assert "_sqlite3" in maps.read_text()


async def test_two_versions_are_never_mixed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the program was replaced before the first client, the service ends in order, for its supervisor to start it."""
    module, proxy_file = tmp_path / "module.py", tmp_path / "proxy.toml"
    module.touch()
    proxy_file.touch()
    program = stamps([str(module)])
    monkeypatch.setattr(service, "loaded_program", lambda: program)
    monkeypatch.setattr(service, "is_supervised", lambda: True)
    config = ApiConfig(listen="127.0.0.1", port=free_port(), proxy_file=proxy_file, socket_dir=tmp_path)
    stop, ready = Stop(), trio.Event()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.run_api, config, stop, ready.set)
        await ready.wait()
        module.unlink()
        await wait_all_tasks_blocked()
        assert not stop.asked
        await (await trio.open_tcp_stream(config.listen, config.port)).aclose()
    assert stop.asked
