"""What the controller tells hosts and guests about the relay to the object store."""

from dataclasses import MISSING, fields, replace

import pytest
import trio

from scheduler.drivers.network_plan import StoreRelay
from scheduler.libvirt.network import proxies
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.networks.store_relay import store_endpoint
from scheduler.records import store
from scheduler.records.applications.databases import DatabaseRecord, DatabaseState
from scheduler.records.network.networks import PortRecord, SubnetRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.requests.networks import CreateNetwork
from scheduler.requests.routers import CreateRouter
from tests.support.model_hosts import model_cloud, model_hosts

SETTLE_S = 30


@pytest.mark.medium
async def test_hosts_learn_the_ports_of_databases(tmp_path, autojump_clock):
    """A host that has dropped them gets them after its upgrade. All controllers name the same endpoint."""
    with model_hosts(1) as hosts:
        async with model_cloud(hosts, tmp_path) as cloud:
            transact = cloud.controller.tools.database.transact
            await trio.sleep(SETTLE_S)
            await cloud.ask(CreateNetwork("lan", "red", subnet=NewSubnet("10.0.0.0/24"), usual_on_libvirt=True))
            await cloud.ask(CreateRouter("edge", "red", "", "", "", ("lan",)))
            assert hosts[0].plan.cluster.store_relay is None
            [port], [subnet] = [await transact(lambda c, k=k: store.all_of(c, k)) for k in (PortRecord, SubnetRecord)]
            required = {f.name: "x" for f in fields(DatabaseRecord) if f.default is f.default_factory is MISSING}
            own = {"state": next(iter(DatabaseState)), "created_s": 0.0, "size_bytes": 1, "port_id": port.id}
            await transact(lambda c: store.add(c, DatabaseRecord(**required | own)))
            await trio.sleep(SETTLE_S)
            assert hosts[0].plan.cluster.store_relay == StoreRelay((port.id,))

            hosts[0].plan = replace(hosts[0].plan, cluster=replace(hosts[0].plan.cluster, store_relay=None))
            hosts[0].status = replace(hosts[0].status, has_store_relay=False)
            await trio.sleep(SETTLE_S)
            assert hosts[0].plan.cluster.store_relay == StoreRelay((port.id,))

            first, again, other = [
                await transact(lambda c, key=key: store_endpoint(c, PoolSecrets(key), subnet.id))
                for key in (b"a" * 32, b"a" * 32, b"b" * 32)
            ]
            assert first == again != other
            assert first.address == "10.0.0.2"


async def test_a_host_without_a_proxy_keeps_to_one_node(monkeypatch):
    """So one clock orders a guest's writes. It changes when that node fails."""
    dead, hosts_own, nodes = set(), proxies.Proxies(), [("node", port) for port in range(5)]

    async def greet(target, _address):
        if target in dead:
            raise trio.BrokenResourceError
        return target

    monkeypatch.setattr(proxies, "_greet", greet)
    for _ in range(2):
        (used,) = {await hosts_own.connect(nodes, "10.0.0.2") for _ in range(20)}
        dead.add(used)
