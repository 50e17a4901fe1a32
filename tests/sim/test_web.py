"""The S3 and Swift applications in the simulator, and the interruptions of their requests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from unittest.mock import patch

import pytest

from tests.sim.area import Area
from tests.sim.clients import Action
from tests.sim.cluster import Lost, SimCluster
from tests.sim.interruptions import Interruption
from tests.sim.run import RunPlan, run_seed
from tests.sim.web import Credentials
from tests.sim.web_clients import WebClients, must, succeeded


def run_script(script: Callable[[WebClients, SimCluster], Awaitable[None]]) -> None:
    """Run a script in a healthy cluster that has the bucket `bucket`."""

    class Scripted(WebClients):
        async def run(self) -> None:
            must(await self.s3(self.first_proxy, "PUT", "/bucket"))
            await script(self, self._cluster)

        def _actions(self) -> list[tuple[int, Action]]:
            return []

        async def check_healed(self) -> None:
            pass

    area = Area(lambda cluster, random: Scripted(cluster, clients=0, pause_s=1.0), busy_s=1.0)
    with patch("tests.sim.run.area_named", lambda name: area):
        result = run_seed(1, RunPlan(faults=False))
    if result.failure is not None:
        raise result.failure


def test_both_applications_serve_one_store() -> None:
    """What S3 stores through one proxy, Swift reads through another; a wrong secret is refused."""

    async def script(clients: WebClients, cluster: SimCluster) -> None:
        must(await clients.s3(cluster.proxies[0], "PUT", "/bucket/a b", b"data"))
        assert must(await clients.swift(cluster.proxies[1], "GET", "/bucket/a b")).body == b"data"
        listing = must(await clients.s3(cluster.proxies[1], "GET", "/bucket", query="prefix=a%20&list-type=2"))
        assert listing.texts("Contents/Key") == ["a b"]
        wrong = Credentials(clients.credentials.access_key, "wrong")
        assert not succeeded(await clients.s3(cluster.proxies[0], "GET", "/bucket/a b", credentials=wrong))

    run_script(script)


@pytest.mark.medium
def test_a_request_can_stall_or_die_half_way() -> None:
    """A stalled request ends late, and one whose proxy dies is lost."""

    async def script(clients: WebClients, cluster: SimCluster) -> None:
        began_s = cluster.world.now_s
        proxy = cluster.proxies[0]
        await clients.s3(proxy, "PUT", "/bucket/key", b"data", interruption=Interruption("stall", 1, 20.0))
        assert cluster.world.now_s >= began_s + 20.0
        lost = await clients.s3(proxy, "PUT", "/bucket/key", b"data", interruption=Interruption("die", 1))
        assert isinstance(lost, Lost)

    run_script(script)
