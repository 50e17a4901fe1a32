"""XCP-ng's rules of traffic: told to each host, and forgotten by it."""

from __future__ import annotations

import json
from typing import Any

import pytest

from scheduler.xensim.model.packets import Packet, passes
from tests.scheduler.xensim.world import Client, World

RULE = {
    "bridge": "xenbr0",
    "direction": "from/to",
    "protocol": "TCP",
    "port": "22",
    "ipRange": "10.0.0.0/8",
    "allow": "false",
}


def plugin(client: Client, host: str, function: str, **args: str) -> Any:
    """What the plug-in answers."""
    return json.loads(client("host.call_plugin", host, "sdncontroller.py", function, args))


def flows(client: Client, host: str) -> list[str]:
    """The rules of a host's switch."""
    lines = plugin(client, host, "dump-flows", bridge="xenbr0")["stdout"].splitlines()
    return [line for line in lines if "priority=0 " not in line and "cookie" in line]


def running(client: Client, host: str) -> tuple[str, str]:
    """A VM on a host, and its MAC."""
    vm = client.vm()
    client("VM.start_on", vm, host, False, False)
    return vm, client.get("VIF", client.get("VM", vm, "VIFs")[0], "MAC")


def test_a_rule_is_two_flows_of_one_host(client: Client) -> None:
    """One for each direction; the same rule again changes them, and it is deleted by what it says."""
    here, there, _ = client.hosts()
    _, mac = running(client, here)
    assert plugin(client, here, "add-rule", **RULE, mac=mac, priority="100") is True
    plugin(client, here, "add-rule", **{**RULE, "allow": "true"}, mac=mac, priority="100")
    found = flows(client, here)
    assert len(found) == 2
    assert all(f"={mac}," in flow and flow.endswith("actions=NORMAL") for flow in found)
    assert flows(client, there) == []
    plugin(client, here, "del-rule", **RULE, mac=mac)
    assert flows(client, here) == []


def test_a_rule_of_a_network_is_for_what_is_plugged_now(client: Client) -> None:
    """The uplink and each VIF; one that comes later has no flow."""
    host = client.hosts()[0]
    running(client, host)
    plugin(client, host, "add-rule", **RULE)
    assert len(flows(client, host)) == 4
    running(client, host)
    assert len(flows(client, host)) == 4


@pytest.mark.parametrize("how", ["reboot", "restart", "move"])
def test_rules_are_forgotten(world: World, client: Client, how: str) -> None:
    """With a reboot of the host, a restart of its toolstack, and when the VM goes."""
    hosts = client.hosts()
    vm, mac = running(client, hosts[1])
    plugin(client, hosts[1], "add-rule", **RULE, mac=mac)
    if how == "reboot":
        row = client.pool.database.get("host", hosts[1])
        world.site.kill(client.pool, row)
        world.site.revive(client.pool, row)
    elif how == "restart":
        client("host.restart_agent", hosts[1])
        assert client.get("VM", vm, "power_state") == "Running"
    else:
        client("VM.pool_migrate", vm, hosts[2], {})
        assert flows(client, hosts[2]) == []
    assert flows(client, hosts[1]) == []


@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"ipRange": None, "iprange": "10.0.0.0/8"}, "ipRange parameter is missing"),
        ({"port": None}, "No port provided"),
        ({"port": "70000"}, "not a valid port"),
        ({"priority": "65536"}, "not a valid priority"),
        ({"protocol": "sctp"}, "not a supported protocol"),
        ({"direction": "up"}, "not a valid direction"),
        ({"mac": "02:00"}, "not a valid MAC"),
        ({"ipRange": "10.0.0.0/33"}, "not a valid IP range"),
        ({"allow": "perhaps"}, "true or false"),
        ({"bridge": "xenbr9"}, "no bridge named xenbr9"),
    ],
)
def test_what_the_plugin_refuses(client: Client, changes: dict[str, str | None], says: str) -> None:
    """A number, then a sentence that names the argument."""
    args = {name: value for name, value in {**RULE, **changes}.items() if value is not None}
    code, message, *_ = client.failure("host.call_plugin", client.hosts()[0], "sdncontroller.py", "add-rule", args)
    assert code.isdecimal()
    assert says in message


def test_xenserver_has_no_such_plugin(client: Client) -> None:
    """Nor has XCP-ng others than this one."""
    host = client.hosts()[0]
    assert client.failure("host.call_plugin", host, "x.py", "f", {}) == ["XENAPI_MISSING_PLUGIN", "x.py"]
    row = client.pool.database.get("host", host)
    client.pool.database.set(row, software_version={**row["software_version"], "product_brand": "XenServer"})
    failure = client.failure("host.call_plugin", host, "sdncontroller.py", "dump-flows", {"bridge": "xenbr0"})
    assert failure == ["XENAPI_MISSING_PLUGIN", "sdncontroller.py"]


def test_the_flows_of_a_vlan_are_in_the_bridge_of_its_interface(client: Client) -> None:
    """Its own bridge cannot be dumped, and takes no rule before a VM runs on it."""
    host = client.hosts()[0]
    trunk = client.get("host", host, "PIFs")[0]
    network, other = (client("network.create", {"name_label": name, "other_config": {}}) for name in "ab")
    vlan = client("VLAN.create", trunk, "7", network)
    assert client.failure("VLAN.create", trunk, "7", other) == ["PIF_VLAN_EXISTS", "eth0"]
    rule = {**RULE, "bridge": client.get("network", network, "bridge"), "mac": "02:00:00:00:00:01"}
    assert "not a bridge" in client.failure("host.call_plugin", host, "sdncontroller.py", "dump-flows", rule)[1]
    assert "No ports" in client.failure("host.call_plugin", host, "sdncontroller.py", "add-rule", rule)[1]
    client("VIF.move", client.get("VM", running(client, host)[0], "VIFs")[0], network)
    plugin(client, host, "add-rule", **rule)
    assert len(flows(client, host)) == 2
    client("VLAN.destroy", vlan)
    assert list(client.get("host", host, "PIFs")) == [trunk]


def sends(client: Client, vm: str, mac: str, address: str) -> bool:
    """Whether a VM's host forwards a packet with this source."""
    database = client.pool.database
    vif = database.get("VIF", client.get("VM", vm, "VIFs")[0])
    host, network = database.get("host", client.get("VM", vm, "resident_on")), database.get("network", vif["network"])
    return passes(client.pool, host, network, vif.ref, Packet(mac, address, "02:00:00:00:00:09", "10.0.0.9"))


@pytest.mark.parametrize(("priority", "forges"), [("3999", False), ("8001", True)])
def test_a_flow_with_a_mac_overrides_a_lock_on_another_vlan(client: Client, priority: str, forges: bool) -> None:
    """If it outranks the lock."""
    host = client.hosts()[0]
    (_, allowed), (locked, own) = running(client, host), running(client, host)
    network, vif = (
        client("network.create", {"name_label": "a", "other_config": {}}),
        client.get("VM", locked, "VIFs")[0],
    )
    client("VLAN.create", client.get("host", host, "PIFs")[0], "7", network)
    client("VIF.move", vif, network)
    client("VIF.set_ipv4_allowed", vif, ["10.0.0.2"])
    client("VIF.set_locking_mode", vif, "locked")
    rule = {"bridge": "xenbr0", "direction": "to", "protocol": "ip", "ipRange": "0.0.0.0/0", "allow": "true"}
    plugin(client, host, "add-rule", **rule, mac=allowed, priority=priority)
    assert (sends(client, locked, own, "10.0.0.2"), sends(client, locked, own, "10.0.0.3")) == (True, False)
    assert sends(client, locked, allowed, "10.0.0.3") is forges


def test_a_guest_that_changes_its_mac_meets_no_flow_of_its_nic(client: Client) -> None:
    """The switch's last flow lets it pass."""
    host = client.hosts()[0]
    vm, mac = running(client, host)
    rule = {"bridge": "xenbr0", "direction": "to", "protocol": "ip", "ipRange": "0.0.0.0/0", "allow": "false"}
    plugin(client, host, "add-rule", **rule, mac=mac)
    assert (sends(client, vm, mac, "10.0.0.2"), sends(client, vm, "02:00:00:00:00:77", "10.0.0.2")) == (False, True)
