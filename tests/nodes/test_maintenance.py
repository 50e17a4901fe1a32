"""`ringstead node maintenance` on joined nodes."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.nodes.cloud_site import SERVER, open_cloud_site
from tests.nodes.site import open_site, until
from tests.nodes.test_changes import three_nodes
from tests.support.hosts import needs_hosts
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(3600), full_size_only]
ON, OFF = ("node", "maintenance", "on"), ("node", "maintenance", "off")


def test_one_storage_node_at_a_time(tmp_path: Path) -> None:
    """Without hosts or a controller: one of two racing commands wins, and the state outlasts the node's processes."""
    with open_site(tmp_path, 3) as site, ThreadPoolExecutor() as pool:
        three_nodes(site)
        one, *others = site.hosts
        assert "there is no node" in one.run(*ON, "n9", code=2)
        said = list(pool.map(lambda host: host.run(*ON, code=None), others))
        (node,) = [host for host, text in zip(others, said, strict=True) if "may be switched off" in text]
        name = f"n{site.hosts.index(node) + 1}"
        assert f"{name} is in maintenance" in one.run(*ON, code=1)
        assert "nothing was changed" in one.run(*ON, "--force", code=1)
        node.kill()
        assert "down, maintenance" in one.run("node", "list")
        status = one.run("status", code=None)
        assert f"maintenance off {name}" in status
        assert "gone for good" not in status
        assert f"{name} is down" in one.run(*OFF, name, "--timeout", "1", code=1)
        node.run("node", "start")
        assert (node.state / "maintenance").exists()
        assert one.json(*OFF, name) == {"node": name, "maintenance": False, "notes": []}
        until(lambda: not (node.state / "maintenance").exists())


@needs_hosts
def test_an_ssh_session_outlasts_the_maintenance_of_each_node() -> None:
    """Each node loses power. The guest, its router and the controller have left before, and the guest returns."""
    with open_cloud_site() as site, ThreadPoolExecutor() as pool:
        site.add_guest()
        with site.session() as guest, site.session() as talker, site.session() as idle:
            # On this connection the guest is the first to send after each move.
            talk = pool.submit(talker, "until [ -e /root/end ]; do date; date >/root/date; sync; sleep 1; done")
            assert idle("echo before") == "before"
            home = site.nodes[0].json(f"server show {SERVER}")["host"]
            for node in site.nodes:
                other = site.nodes[node.number % 3]
                node("node maintenance on")
                assert not node.guests()
                assert not node.json("controller status")["active"]
                assert other.json("router show gateway")["router"]["host"] not in ("", node.name)
                assert [each["name"] for each in other.json("host list") if each["state"] == "maintenance"] == [
                    node.name
                ]
                node.power_cut()
                guest(f"echo {node.name} >> /root/seen; sync")
                assert f"maintenance off {node.name}" in other("status", None)
                ending = pool.submit(other, f"node maintenance off {node.name}")
                node.power_on()
                assert "note:" not in ending.result()
                assert [each.name for each in site.nodes if each.guests()] == [home]
            assert idle("echo >/root/end; cat /root/seen").split() == ["n1", "n2", "n3"]
            assert talk.result()
