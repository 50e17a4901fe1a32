"""One project's large rule set does not stall the agent's event loop, which renews every project's leases."""

import gc
import time
from contextlib import closing

import pytest
import trio

from scheduler.drivers.network_plan import Balancer, Cluster, Group, Interface, Listener, Route, Router, Rule
from scheduler.libvirt.network.balancers.balancer import LoadBalancer
from scheduler.libvirt.network.firewall.guards import NetworkFirewall
from scheduler.libvirt.network.local import LocalNetwork, port_device
from scheduler.libvirt.network.namespaces import Namespace
from scheduler.libvirt.network.router import RouterRules
from scheduler.libvirt.network.sites import open_place
from tests.support.network_hosts import Machine, mac_of, needs_network_hosts, overlay, port

pytestmark = [pytest.mark.cluster, needs_network_hosts]

CIDRS = tuple(f"10.{n // 128}.{n % 128 * 2}.0/24" for n in range(500))
INTERFACES = tuple(Interface("lan", mac_of("a"), (f"10.{100 + n}.0.1/24",)) for n in range(30))
RULES = tuple(Rule(f"r{n}", "ingress", 4, 6, 80, 80, remote_cidr=each) for n, each in enumerate(CIDRS))
GROUPS = {key: Group(key, RULES) for key in "abcd"}
LISTENERS = tuple(Listener(f"l{n}", "UDP", n, allowed_cidrs=CIDRS) for n in range(1, 21))
CASES = {
    NetworkFirewall: LocalNetwork(Cluster(), overlay("lan"), (port("a", group_ids=tuple(GROUPS)),), GROUPS, {}, {}),
    RouterRules: Router("edge", None, INTERFACES, tuple(Route(each, "10.129.0.9") for each in CIDRS)),
    LoadBalancer: Balancer("lb", INTERFACES[0], (), LISTENERS),
}


@pytest.mark.parametrize("kind", CASES)
def test_rules_are_written_in_a_thread(tmp_path, kind):
    """The event loop's thread spends the smaller part of the agent's processor time."""

    async def apply(namespace):
        async with trio.open_nursery() as nursery:
            part = kind(await open_place(nursery, namespace, tmp_path))
            own_s, all_s = time.thread_time(), time.process_time()
            await part.apply(CASES[kind])
            nursery.cancel_scope.cancel()
        return (time.thread_time() - own_s) / (time.process_time() - all_s)

    with closing(Machine("host", tmp_path / "log")) as machine:
        machine.ip(f"link add {port_device(mac_of('a'))} type bridge")
        gc.disable()  # a collection takes as long, in any thread
        try:
            assert trio.run(apply, Namespace(f"/proc/{machine.namespaces.pid}/ns/net")) < 0.5
        finally:
            gc.enable()
