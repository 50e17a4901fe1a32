"""What a router server is told: its agent at first boot, and its configuration at any time. Pure.

Problem: floating addresses change while the router runs, and the controller has no route to it and no login.

Idea: the configuration travels through XenStore (`VM.xenstore_data`), which only the pool and this guest can read, and which
follows the VM through reboots and moves. `router_agent` applies it and reports its digest in the guest's metrics.

Rejected: SSH (needs a management network and a key to guard); a new config drive (each change would be a reboot).
"""

from __future__ import annotations

import base64
import hashlib
import json
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from importlib import resources
from ipaddress import IPv4Interface
from typing import Final

from scheduler.networks.layout import Layout, Port

PART_CHARACTERS: Final = 1024
"""XenStore takes no large values."""
UNCONFIRMED: Final = "its agent has not confirmed the configuration yet"
AGENT_PATH: Final = "/usr/local/sbin/ringstead-router"
_UNIT: Final = f"""[Unit]
Description=Ringstead router
After=network.target nftables.service

[Service]
ExecStart=/usr/bin/python3 -u {AGENT_PATH}
Restart=always
RestartSec=2

[Install]
WantedBy=multi-user.target
"""


@dataclass(frozen=True, slots=True)
class Leg:
    """A NIC of a router, and its address with the prefix length. That is empty on a network without a subnet."""

    mac: str
    address: str


@dataclass(frozen=True, slots=True)
class RouterPlan:
    """`gateway` is the next hop outside, if there is one; `floating` maps floating to fixed addresses."""

    outside: Leg | None
    gateway: str
    inside: tuple[Leg, ...]
    floating: Mapping[str, str]
    up: bool = True


def plan_of(layout: Layout, router_id: str) -> RouterPlan:
    outside, inside = layout.outside(router_id), tuple(map(_leg, layout.inside(router_id)))
    up = layout.routers[router_id].up
    if outside is None:
        return RouterPlan(None, "", inside, {}, up)
    gateway = outside.fixed[0].subnet.gateway if outside.fixed else ""
    return RouterPlan(_leg(outside), gateway, inside, layout.translations(router_id), up)


def _leg(port: Port) -> Leg:
    return Leg(port.record.mac, port.fixed[0].with_prefix if port.fixed else "")


def ruleset(plan: RouterPlan) -> str:
    """An nftables script that replaces the router's table atomically.

    The agent defines `$card0`, `$card1` and so on. The outside NIC, if there is one, is the first.
    """
    pairs = sorted(plan.floating.items())
    inside = [
        f"iifname $card{index} ip saddr {IPv4Interface(leg.address).network}"
        for index, leg in enumerate(plan.inside, 1 if plan.outside else 0)
    ]
    chains = {
        "input": [
            "type filter hook input priority 0; policy drop;",
            'iifname "lo" accept',
            "ct state established,related accept",
            "icmp type echo-request accept",
        ],
        "forward": [
            "type filter hook forward priority 0; policy drop;",
            "ct state invalid drop",
            # Checked for every packet, so that detaching an address also ends its open connections.
            *(f"ct original ip daddr {floating} ct reply ip saddr {fixed} accept" for floating, fixed in pairs),
            "ct status dnat drop",
            "ct state established,related accept",
            *(f"{each} accept" for each in inside),
        ],
    }
    if not plan.up:
        chains = {"input": chains["input"][:2], "forward": chains["forward"][:1]}
    elif plan.outside and plan.outside.address:
        own = IPv4Interface(plan.outside.address).ip
        chains |= {
            "prerouting": [
                "type nat hook prerouting priority -100;",
                *(f"ip daddr {floating} dnat ip to {fixed}" for floating, fixed in pairs),
            ],
            "postrouting": [
                "type nat hook postrouting priority 100;",
                "oifname $card0 jump outward",
                # A neighbour that uses a floating address must get its answers through the router too.
                "iifname != $card0 ct status dnat jump outward",
            ],
            "outward": [*(f"ip saddr {fixed} snat ip to {floating}" for floating, fixed in pairs), f"snat ip to {own}"],
        }
    lines = ["add table inet ringstead", "delete table inet ringstead", "table inet ringstead {"]
    for name, rules in chains.items():
        lines += [f"  chain {name} {{", *(f"    {rule}" for rule in rules), "  }"]
    return "\n".join([*lines, "}", ""])


def guest_data(plan: RouterPlan) -> dict[str, str]:
    """The configuration as XenStore values: `config` is its digest and the number of parts."""
    floating = [f"{each}/32" for each in sorted(plan.floating)]
    outside = plan.outside
    nics = [{"mac": outside.mac, "addresses": [*filter(None, [outside.address]), *floating]}] if outside else []
    nics += [{"mac": leg.mac, "addresses": [leg.address]} for leg in plan.inside]
    document = json.dumps({"version": 1, "cards": nics, "gateway": plan.gateway, "ruleset": ruleset(plan)}).encode()
    packed = base64.b64encode(zlib.compress(document)).decode()
    parts = [packed[at : at + PART_CHARACTERS] for at in range(0, len(packed), PART_CHARACTERS)]
    head = f"{hashlib.sha256(document).hexdigest()} {len(parts)}"
    return {"config": head, **{f"part{index}": part for index, part in enumerate(parts)}}


def problem(plan: RouterPlan, data: Mapping[str, str]) -> str:
    """Why a running router with these XenStore values does not do what the plan says; empty if it does."""
    digest, _, result = data.get("status", "").partition(" ")
    if digest != guest_data(plan)["config"].partition(" ")[0]:
        return UNCONFIRMED
    return "" if result == "ok" else f"its agent reports: {result}"


def user_data() -> str:
    """The cloud-config that installs and starts the agent. JSON is YAML."""
    agent = resources.files("scheduler.networks").joinpath("router_agent.py").read_text()
    config = {
        "write_files": [
            {"path": AGENT_PATH, "content": agent},
            {"path": "/etc/systemd/system/ringstead-router.service", "content": _UNIT},
        ],
        "runcmd": [["systemctl", "enable", "--now", "--no-block", "ringstead-router.service"]],
    }
    return f"#cloud-config\n{json.dumps(config, indent=1)}\n"
