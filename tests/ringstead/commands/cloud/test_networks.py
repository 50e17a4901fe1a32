"""The networking commands against a running cluster."""

from __future__ import annotations

import json
import re
import shlex

import pytest

from ringstead.cli import cli
from tests.ringstead.commands.cloud.test_servers import Cloud
from tests.ringstead.commands.cloud.test_servers import own_cloud as own_cloud
from tests.support.command_line import call

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SMALL = "--flavor small --image debian --wait"


def test_from_networks_to_a_floating_address_and_back(own_cloud: Cloud) -> None:
    """Every command works, bad input is refused with its cause, and nothing is left."""

    def run(line: str) -> str:
        answer = call(cli, [*shlex.split(line), "--data", str(own_cloud.cluster.data)])
        assert answer.code == 0, answer
        return answer.out

    run("network create lan --vlan 100 --subnet 10.0.0.0/30 --dns 192.0.2.53")
    run("network create dmz --vlan 101 --subnet 10.0.1.0/24 --protection security-groups")
    run("network create public --vlan 102 --external --subnet 203.0.113.0/24 --range 203.0.113.10-203.0.113.99")
    run("network extend lan")
    assert "2^64 free" in run("subnet create lan6 fd00:1::/64 --network lan --gateway none")
    run("subnet set dmz --route 192.168.0.0/16=10.0.1.9 --dns 192.0.2.54 --no-dhcp")
    run("security-group create web")
    rule = json.loads(run("security-group allow web TCP 22-23 --remote 10.0.0.0/8 --json"))["rule"]["id"]
    run(f"server create web {SMALL} --network lan")
    assert "10.0.1.7/24" in run("server nic add web dmz=10.0.1.7 --wait")
    run("security-group attach web web")
    assert "pending" in run(f"router create edge --external public --subnet lan {SMALL}")
    run("router add-subnet edge dmz --wait")
    assert run("floating-ip create public") == "203.0.113.11\n"
    run("floating-ip attach 203.0.113.11 web")
    for line, pattern in {
        "server list": r"web .* 10\.0\.0\.2",
        "server show web": r"(?s)on lan, 10.0.0.2/30, fd00:1::1/64, floating 203.*groups: web.*xvda.*8\.4\.0.*uptime +0:",
        "network list": r"public .* external",
        "network show lan": r"10\.0\.0\.1 +edge",
        "network show dmz": r"route +192\.168\.0\.0/16 via 10\.0\.1\.9",
        "subnet list": r"10\.0\.0\.0/30 .* 2 +0",
        "security-group list": r"web +default +1 +web",
        "security-group show web": "ingress tcp 22-23 from 10.0.0.0/8",
        "router list": "lan, dmz",
        "floating-ip list": r"web +10\.0\.0\.2 +edge",
        "server place --flavor small --image debian --network dmz --network public": "-h[123]",
    }.items():
        assert re.search(pattern, run(line)), line
    for line, says in {
        f"server create two {SMALL} --network lan": "no free address",
        f"server create two {SMALL} --network dmz=10.0.1.7": "is in use",
        f"server create two {SMALL} --network dmz=10.0.1": "not an IP address",
        f"server create two {SMALL}{' --network dmz' * 8}": "at most 7",
        "network create two --vlan 0": "outside 1..4094",
        "network create two --vlan 100": "already",
        "network create two --vlan 7 --device eth9": "no interface eth9",
        "network create two --vlan 7 --dns 192.0.2.53": "give --subnet",
        "subnet set lan --dhcp": "XCP-ng hosts serve no DHCP",
        "subnet set lan --route 192.168.0.0/16": "write it like",
        "subnet set lan": "say what to change",
        "subnet create two fd00:2::/64 --network lan --ipv6-mode slaac": "XCP-ng hosts serve no DHCP",
        "security-group allow web tcp 22 --remote ''": "empty",
        "security-group allow web tcp ssh": "one port",
        "server nic remove edge lan": "is a router",
        "floating-ip create lan": "not external",
    }.items():
        assert says in own_cloud.refusal(*shlex.split(line))
    for line in (
        "floating-ip detach 203.0.113.11",
        "floating-ip delete 203.0.113.11",
        "router remove-subnet edge dmz --wait",
        "router delete edge --wait",
        f"security-group revoke web {rule[:8]}",
        "security-group detach web web",
        "security-group delete web",
        "server nic remove web dmz --wait",
        "server delete web --wait",
        "subnet delete lan6",
        *(f"network delete {name}" for name in ("lan", "dmz", "public")),
    ):
        run(line)
    assert [json.loads(run(f"{noun} list --json")) for noun in ("network", "subnet", "server", "router")] == [[]] * 4
