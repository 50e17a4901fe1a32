"""Programs run in the right namespace, and get their whole input."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from scheduler.libvirt.network.namespaces import HOST, Namespace
from tests.support.network_hosts import Machine, needs_network_hosts
from tests.support.waiting import TIMEOUT_S, until

pytestmark = [pytest.mark.cluster, needs_network_hosts]


def test_a_thread_finds_the_host_while_the_main_thread_is_elsewhere(tmp_path):
    """The agent runs the host's commands in threads, while its main thread opens sockets in projects' namespaces."""

    def where():
        with HOST.entered():
            return os.readlink("/proc/thread-self/ns/net")

    machine = Machine("other", tmp_path / "log")
    try:
        with ThreadPoolExecutor(1) as pool:
            home = pool.submit(where).result()
            with Namespace(f"/proc/{machine.namespaces.pid}/ns/net").entered():
                assert pool.submit(where).result() == home
    finally:
        machine.close()


def test_a_program_gets_its_whole_input_if_the_agent_is_killed(tmp_path: Path):
    """The first half of a script of nftables would flush the rules, and load none."""
    script = f"kill -9 $PPID; wc -c > {tmp_path}/partial; mv {tmp_path}/partial {tmp_path}/count"
    agent = (
        "import sys, trio; from scheduler.libvirt.network.namespaces import HOST;"
        "trio.run(lambda: HOST.run('sh', '-c', sys.argv[1], text='x' * 1_000_000))"
    )
    subprocess.run([sys.executable, "-c", agent, script], timeout=TIMEOUT_S, check=False)
    until((tmp_path / "count").exists, "the program has not ended")
    assert int((tmp_path / "count").read_text()) == 1_000_000
