"""XCP-ng's plug-in for rules of traffic, `sdncontroller.py`: add-rule, del-rule, dump-flows.

Each host has an Open vSwitch of its own, and knows the rules that it was told itself. They live in that switch's memory:
a reboot and a restart of the toolstack end them, and a VM that goes to another host leaves its own behind. Who wants them
to last puts them back.

As in the plug-in (xcp-ng/xcp-ng-xapi-plugins, `sdncontroller.py`): arguments are text, the range of addresses is called
`ipRange`, TCP and UDP need a port, and a rule without `mac` becomes one flow for each port that the network has on the
host at this moment, so that a VIF plugged later has none. The flows of a VLAN are in the bridge of its interface, and
only that bridge can be dumped. XenServer has no such plug-in. `packets.py` says what the flows do to a packet.
"""

from __future__ import annotations

import ipaddress
import json
import re
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from scheduler.xensim.model.database import HasRows, Row
from scheduler.xensim.model.failure import Failure

PLUGIN: Final = "sdncontroller.py"
PROTOCOLS: Final = frozenset({"ip", "tcp", "udp", "icmp", "arp"})
WITH_PORTS: Final = frozenset({"tcp", "udp"})
UPLINK_PORT: Final = 1
DEFAULT_PRIORITY: Final = "32768"
_MAC: Final = re.compile(r"([0-9A-Fa-f]{2}:){5}[0-9A-Fa-f]{2}")
_COOKIE: Final = re.compile(r"0x0*([0-9a-fA-F]{1,16})")
E_PARSER, E_PARAMS, E_SWITCH, E_PORTS = "1", "2", "3", "4"


@dataclass(frozen=True, slots=True)
class Flow:
    """One entry of a switch: what it matches, and whether that passes."""

    bridge: str
    priority: str
    match: str
    """Protocol, port or MAC, addresses and port numbers, as `ovs-ofctl` writes them."""
    owner: str
    """The VIF whose port it is about, or a MAC; empty for the uplink's."""
    cookie: str
    allow: bool

    def __str__(self) -> str:
        action = "NORMAL" if self.allow else "drop"
        return f" cookie={self.cookie}, table=0, priority={self.priority},{self.match} actions={action}"


Flows = dict[str, list[Flow]]
"""By host reference."""


class Switches(HasRows, Protocol):
    """A pool, as far as it concerns its hosts' switches."""

    flows: Flows


def has_plugin(host: Row) -> bool:
    """Whether a host runs XCP-ng."""
    return bool(host["software_version"].get("product_brand") == "XCP-ng")


def call(pool: Switches, host: Row, function: str, args: Mapping[str, str]) -> str:
    """What the plug-in answers on a host. Raises Failure."""
    if function == "add-rule":
        return _add(pool, host, args)
    if function == "del-rule":
        return _delete(pool, host, args)
    if function == "dump-flows":
        return _dump(pool, host, args)
    raise _failure("UNKNOWN_XENAPI_PLUGIN_FUNCTION", function)


def forget(pool: Switches, host: Row) -> None:
    """A host's switch begins anew."""
    pool.flows.pop(host.ref, None)


def leave(pool: Switches, vm: Row, host: Row) -> None:
    """Remove the flows about a VM's ports, which are gone from the host."""
    gone = {name for vif in pool.database.all("VIF", vm["VIFs"]) for name in (vif.ref, vif["MAC"])}
    if host.ref in pool.flows:
        pool.flows[host.ref] = [flow for flow in pool.flows[host.ref] if flow.owner not in gone]


def _failure(code: str, message: str) -> Failure:
    """A failure in the plug-in's own form: a number, a sentence, details, a trace."""
    return Failure(code, message) if not code.isdecimal() else Failure(code, message, "", "")


def _add(pool: Switches, host: Row, args: Mapping[str, str]) -> str:
    allow = _needed(args, "allow").lower()
    if allow not in ("true", "false"):
        raise _failure(E_PARSER, f"allow parameter should be true or false, not '{args['allow']}'")
    priority, cookie = args.get("priority", DEFAULT_PRIORITY), _cookie(args)
    if not priority.isdecimal() or int(priority) > 65535:
        raise _failure(E_PARSER, f"'{priority}' is not a valid priority")
    bridge, matches = _matches(pool, host, args)
    if not switch_ports(pool, host, _network(pool, host, args)):  # even for a rule with a MAC
        raise _failure(E_PORTS, f"No ports found for bridge: {args['bridge']}")
    kept = pool.flows.setdefault(host.ref, [])
    if cookie != "0x0":
        kept[:] = [flow for flow in kept if (flow.bridge, flow.cookie) != (bridge, cookie)]
    for match, owner in matches:
        # A switch has one flow for a match and priority: the last one that it was told.
        kept[:] = [flow for flow in kept if (flow.bridge, flow.priority, flow.match) != (bridge, priority, match)]
        kept.append(Flow(bridge, priority, match, owner, cookie, allow == "true"))
    return json.dumps(True)


def _delete(pool: Switches, host: Row, args: Mapping[str, str]) -> str:
    cookie = _cookie(args)
    bridge, matches = _matches(pool, host, args)
    gone = {match for match, _owner in matches}
    kept = pool.flows.setdefault(host.ref, [])
    kept[:] = [
        flow
        for flow in kept
        if flow.bridge != bridge or (flow.match not in gone if cookie == "0x0" else flow.cookie != cookie)
    ]
    return json.dumps(True)


def _dump(pool: Switches, host: Row, args: Mapping[str, str]) -> str:
    network = _network(pool, host, args)
    bridge = network["bridge"]
    if parent_bridge(pool, host, network) != bridge:
        raise _failure(E_SWITCH, f"Error dumping flows: ovs-ofctl: {bridge} is not a bridge or a socket")
    lines = ["OFPST_FLOW reply (OF1.1) (xid=0x2):"]
    lines += [str(flow) for flow in pool.flows.get(host.ref, []) if flow.bridge == bridge]
    lines += [" cookie=0x0, table=0, priority=0 actions=NORMAL", ""]
    command = ["ovs-ofctl", "-O", "OpenFlow11", "dump-flows", bridge]
    return json.dumps({"returncode": 0, "command": command, "stderr": "", "stdout": "\n".join(lines)})


def _needed(args: Mapping[str, str], name: str) -> str:
    if name not in args:
        raise _failure(E_PARSER, f"{name} parameter is missing")
    return args[name]


def _cookie(args: Mapping[str, str]) -> str:
    match = _COOKIE.fullmatch(args.get("cookie", "0x0"))
    if match is None:
        raise _failure(E_PARSER, f"'{args['cookie']}' is not a valid cookie")
    return f"0x{match[1].lower()}"


def _network(pool: Switches, host: Row, args: Mapping[str, str]) -> Row:
    bridge = _needed(args, "bridge")
    for network in pool.database.rows("network"):
        pifs = pool.database.all("PIF", network["PIFs"])
        if network["bridge"] == bridge and (not pifs or any(pif["host"] == host.ref for pif in pifs)):
            return network
    raise _failure(E_SWITCH, f"Error running ovs-vsctl command: no bridge named {bridge}")


def _matches(pool: Switches, host: Row, args: Mapping[str, str]) -> tuple[str, list[tuple[str, str]]]:
    """The bridge, and (match, owner) of each flow that a rule is made of. Raises Failure."""
    mac, directions = args.get("mac"), _needed(args, "direction").lower().split("/")
    protocol, port = _needed(args, "protocol").lower(), args.get("port")
    if mac is not None and not _MAC.fullmatch(mac):
        raise _failure(E_PARSER, f"'{mac}' is not a valid MAC")
    if not {"to", "from"} & set(directions):
        raise _failure(E_PARSER, f"'{args['direction']}' is not a valid direction")
    if protocol not in PROTOCOLS:
        raise _failure(E_PARSER, f"'{protocol}' is not a supported protocol")
    addresses = _needed(args, "ipRange")
    try:
        ipaddress.IPv4Network(addresses, strict=False)
    except ValueError:
        raise _failure(E_PARSER, f"'{addresses}' is not a valid IP range") from None
    if port is not None and not (port.isdecimal() and int(port) <= 65535):
        raise _failure(E_PARSER, f"'{port}' is not a valid port")
    if protocol in WITH_PORTS and not port:
        raise _failure(E_PARAMS, "No port provided, tcp and udp require one")
    network = _network(pool, host, args)
    found = []
    for direction in ("to", "from"):
        if direction in directions:
            # `to`: from the VM to these addresses.
            source, there, numbers = (
                ("dl_src", "nw_dst", "tp_dst") if direction == "to" else ("dl_dst", "nw_src", "tp_src")
            )
            rest = f"{there}={addresses}" + (f",{numbers}={port}" if port else "")
            if mac is not None:
                found.append((f"{protocol},{source}={mac.lower()},{rest}", mac.lower()))
            else:
                ports = switch_ports(pool, host, network)
                found += [(f"{protocol},{place},{rest}", owner) for place, owner in ports]
    if not found:
        raise _failure(E_PORTS, f"No ports found for bridge: {network['bridge']}")
    return parent_bridge(pool, host, network), found


def parent_bridge(pool: Switches, host: Row, network: Row) -> str:
    """The bridge that holds a network's flows on a host."""
    database = pool.database
    for pif in database.all("PIF", network["PIFs"]):
        if pif["host"] == host.ref and (vlan := database.find("VLAN", pif["VLAN_master_of"])) is not None:
            return str(database.get("network", database.get("PIF", vlan["tagged_PIF"])["network"])["bridge"])
    return str(network["bridge"])


def switch_ports(pool: Switches, host: Row, network: Row) -> list[tuple[str, str]]:
    """Return the match and VIF of each port of a network on a host.

    The uplink has no VIF, and a VLAN's counts only beside one.

    A VIF gets another port with each new domain.
    """
    found = []
    for vif in pool.database.all("VIF", network["VIFs"]):
        vm = pool.database.find("VM", vif["VM"])
        if vif["currently_attached"] and vm is not None and vm["resident_on"] == host.ref:
            found.append((f"in_port={2 + zlib.crc32(vif.ref.encode(), vm['domid']) % 60_000}", vif.ref))
    tags = [pif["VLAN"] for pif in pool.database.all("PIF", network["PIFs"])]
    if tags and tags[0] == -1:
        found.append((f"in_port={UPLINK_PORT}", ""))
    elif tags and found:
        found.append((f"in_port={UPLINK_PORT},dl_vlan={tags[0]}", ""))
    return found
