"""A plan that is too large for one call to a host."""

from __future__ import annotations

import pytest

from scheduler.libvirt.controller import plan_size
from scheduler.libvirt.wire import pack
from scheduler.networks.balancers.wanted import ListenerSettings, NewListener, Vip
from scheduler.networks.operations import keeper
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.requests import balancers, certificates, networks
from tests.support.balancers import certificate_pem
from tests.support.model_hosts import model_cloud, model_hosts

LIMIT_BYTES = 60_000


@pytest.mark.medium
async def test_the_project_with_most_of_the_plan_makes_room(tmp_path, monkeypatch):
    """Each listener has its own copy of a certificate. Another project keeps even a larger load balancer."""
    monkeypatch.setattr(plan_size, "PLAN_BYTES_MAX", LIMIT_BYTES)
    with model_hosts(1) as hosts:
        async with model_cloud(hosts, tmp_path) as cloud:

            async def create(name: str, project: str, listener_count: int) -> str:
                tls = ListenerSettings(certificate="www")
                listeners = tuple(NewListener(port + 1, settings=tls) for port in range(listener_count))
                return (await cloud.ask(balancers.CreateBalancer(name, project, Vip("lan"), listeners))).id

            for project in ("modest", "greedy"):
                await cloud.ask(networks.CreateProjectNetwork("lan", project, NewSubnet("10.0.0.0/24")))
                await cloud.ask(certificates.CreateCertificate("www", project, certificate_pem()))
            modest = await create("web", "modest", 12)
            greedy = [await create(f"web{number}", "greedy", 10) for number in range(6)]
            plan = hosts[0].plan
            left_out = [each for each in greedy if each not in plan.balancers]
            assert len(pack(plan)) < LIMIT_BYTES + 1000
            assert (modest in plan.balancers, len(plan.networks), 0 < len(left_out) < len(greedy)) == (True, 2, True)
            assert "project greedy has the most" in (await cloud.ask(balancers.ShowBalancer(left_out[0]))).problem

            for each in greedy:
                if each != left_out[0]:
                    await cloud.ask(balancers.DeleteBalancer(each, "greedy"))
            await keeper.apply_for(cloud.controller.tools)
            assert hosts[0].plan.balancers.keys() == {modest, left_out[0]}
