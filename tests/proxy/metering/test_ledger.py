"""Requests, traffic and stored bytes are counted once, whoever dies when."""

from __future__ import annotations

import signal
import subprocess
import sys

import pytest

from proxy.metering.counters import HOUR_S, SLOT_COUNT, Counters, Traffic
from proxy.metering.ledger import Ledger
from proxy.store.model import PutObjectRequest
from proxy.store.streams import BytesBody
from tests.support.small_cluster import small_cluster

ALWAYS = range(10**7)


@pytest.fixture
async def store():
    """Of three devices."""
    async with small_cluster(3) as small:
        yield small.store


async def traffic(store, folder, hours=ALWAYS):
    """As a machine with that folder reports it."""
    return {account: used.traffic for account, used in (await Ledger(store, Counters(folder)).usage(hours)).items()}


@pytest.mark.slow
async def test_counts_survive_kill_9_and_are_published_once(store, tmp_path):
    """The next process publishes them; a file that comes back, whole or older, adds and takes nothing."""
    script = (
        "import os, pathlib, shutil\n"
        "from proxy.metering.counters import Counters\n"
        "counters = Counters(pathlib.Path())\n"
        "counters.count('a', 'PUT', 100, 1)\n"
        "shutil.copy(os.listdir()[0], 'older')\n"
        "counters.count('a', 'GET', 2, 200)\n"
        "os.kill(os.getpid(), 9)\n"
    )
    assert subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=False).returncode == -signal.SIGKILL
    [file] = tmp_path.glob("*.usage1")
    exact = {"a": Traffic(writes=1, reads=1, received_bytes=102, sent_bytes=201)}
    for content in (file.read_bytes(), file.read_bytes(), (tmp_path / "older").read_bytes(), b"", b"torn"):
        file.write_bytes(content)
        assert await traffic(store, tmp_path) == exact
        await Ledger(store, Counters(tmp_path)).publish()
        assert not file.exists()
        assert await traffic(store, tmp_path) == exact


async def test_a_living_process_keeps_its_file_until_the_hour_ends(store, tmp_path):
    """Others leave it alone, and each request is in the hour in which it was made."""
    now = [5.5 * HOUR_S]
    counters = Counters(tmp_path, lambda: now[0])
    ledger = Ledger(store, counters)
    for _ in range(2):
        counters.count("a", "HEAD", 1, 1)
        await Ledger(store, Counters(tmp_path)).publish()
        await ledger.publish()
    now[0] += counters.follow_clock()
    counters.follow_clock()
    counters.count("a", "DELETE", 7, 7)
    await ledger.publish()
    assert [path.name[:2] for path in tmp_path.iterdir()] == ["6-"]
    assert await traffic(store, tmp_path / "elsewhere", range(5, 6)) == {"a": (0, 2, 2, 2)}
    assert await traffic(store, tmp_path, range(6, 9)) == {"a": (1, 0, 7, 7)}
    assert await traffic(store, tmp_path, range(5)) == {}


@pytest.mark.parametrize("folder", [".", "missing"])
async def test_any_number_of_accounts_with_or_without_a_disk(store, tmp_path, folder):
    """More accounts than a file holds are all counted, in memory where no file can be made."""
    counters = Counters(tmp_path / folder)
    expected = {f"AUTH_ä{number}": (0, 1, number, 1) for number in range(SLOT_COUNT + 2)}
    for account, (_, _, size, _) in expected.items():
        counters.count(account, "GET", size, 1)
    counters.close()
    await Ledger(store, counters).publish()
    assert list(counters.all()) == []
    assert await traffic(store, tmp_path) == expected


async def test_stored_bytes_count_once_an_hour_also_while_the_cluster_is_off(store, tmp_path):
    """A second sample in an hour changes nothing, and the hours of a gap are filled in."""

    async def accounts():
        return ["AUTH_a", "AUTH_unused"]

    ledger = Ledger(store, Counters(tmp_path))
    await store.create_account("AUTH_a", {})
    await store.create_container("AUTH_a", b"c", {})
    for name, hour in ((b"1", 10), (b"2", 10), (b"3", 13)):
        await store.put_object("AUTH_a", b"c", name, BytesBody(bytes(100)), PutObjectRequest())
        await ledger.sample(accounts, hour)
    assert {account: used.byte_hours for account, used in (await ledger.usage(ALWAYS)).items()} == {"AUTH_a": 1000}
