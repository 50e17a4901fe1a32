"""What a host leaves to others."""

from scheduler.drivers.network_plan import Balancer, Interface, Network, NetworkPlan, Router
from scheduler.libvirt.network.leases.failing import PATIENCE_S, REMEMBER_S, Failures, unsupported


def test_a_host_needs_the_devices_of_all_networks_and_haproxy_for_a_balancer() -> None:
    """An overlay needs nothing."""
    networks = (Network("lan", 1450, vni=1), Network("ext", 1500, device="br0"), Network("tag", 1500, 0, "br0", 7))
    on = {each.id: Interface(each.id, "02:00:00:00:00:01", ()) for each in networks}
    routers = {key: Router(key, on[key], (on["lan"],)) for key in on}
    plan = NetworkPlan(
        networks={each.id: each for each in networks}, routers=routers, balancers={"lb": Balancer("lb", on["lan"])}
    )
    assert unsupported(plan, ["br0"], makes_vlans=True, has_haproxy=True) == set()
    assert unsupported(plan, ["br0"], makes_vlans=False, has_haproxy=False) == {"tag", "lb"}
    assert unsupported(plan, ["eth0"], makes_vlans=True, has_haproxy=True) == {"ext", "tag"}


def test_only_a_lasting_failure_counts_until_a_change_or_a_long_time() -> None:
    """It is remembered after the router has left."""
    failures, versions = Failures(), {"brief": 1, "changed": 1, "same": 1}
    assert not failures.update(versions, dict.fromkeys(versions, False), 0)
    works = {"brief": True, "changed": False, "same": False}
    assert failures.update(versions, works, PATIENCE_S) == {"changed", "same"}
    assert failures.update(versions | {"changed": 2}, {}, REMEMBER_S) == {"same"}
    assert not failures.update(versions, {}, PATIENCE_S + REMEMBER_S)
