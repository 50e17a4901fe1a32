"""Alerts of three joined nodes, at loopback addresses."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from ringstead.processes.control import ask
from tests.nodes.site import QUICK, Host, until
from tests.support.cluster import free_port
from tests.support.sizes import full_size_only
from tests.support.webhook import webhook

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(1800), full_size_only]


def options(host: Host) -> tuple[str | Path, ...]:
    (disk := host.folder / "disk").mkdir(parents=True)
    return disk, "--allow-folders", "--port", str(free_port()), "--node-port", str(free_port())


def sender_seen_by(host: Host) -> str:
    return ask(host.state / "run/daemons.control", "alerts")["known"]["shared"]["sender"].partition(" ")[0]


def test_alerts_outlive_their_sender_and_the_majority(tmp_path: Path) -> None:
    """A killed sender is reported. The last node reports that requests fail, also after a restart. Every alert ends."""

    def firing() -> set[tuple[str, str, str]]:
        last = {one["id"]: one for message in list(hook.messages.queue) for one in message["alerts"]}
        return {(one["kind"], one["subject"], one["severity"]) for one in last.values() if one["status"] == "firing"}

    with webhook() as hook, ExitStack() as stack:
        first, *others = hosts = [Host(tmp_path / f"n{n}", f"127.0.0.{n}", "", stack) for n in (1, 2, 3)]
        for host, token, zone in zip(others, first.init(*options(first), *QUICK), ("z2", "z3"), strict=True):
            host.join(token, zone, *options(host))
        first.run("node", "apply", "--yes")
        first.until_well()
        assert "alerts     go to nobody" in first.run("status", "--strict")
        first.run("notify", "alerts", "set", "--delay", "8")
        first.run("notify", "alerts", "add", "hook", hook.url)
        until(lambda: all(map(sender_seen_by, hosts)))

        sender, second, last = sorted(hosts, key=lambda host: host.address != sender_seen_by(first))
        sender.kill()
        until(lambda: any(one[:2] == ("node-down", sender.address) for one in firing()))
        second.kill()
        last.kill()
        last.run("node", "start")
        until(lambda: ("objects", "", "critical") in firing())
        assert "critical" in last.run("notify", "alerts", "show")

        for host in (sender, second):
            host.run("node", "start")
        until(lambda: not firing())
    print(*(message["text"] for message in hook.messages.queue), sep="\n----\n")
    ids = {one["id"] for message in hook.messages.queue for one in message["alerts"]}
    assert sum(name.startswith(f"node-down:{sender.address}#") for name in ids) == 1
