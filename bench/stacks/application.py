"""The template that is measured: a network, and servers that each have a port and a data volume."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import Any

UPDATE = {"release": "2", "dns": "192.0.2.54"}
"""It changes the subnet, every volume and every server. Each fourth server is replaced, since its user data changes."""
_RELEASE = {"get_param": "release"}


def application(resource_count: int) -> dict[str, Any]:
    """The count is rounded down to a multiple of four."""
    rules = [{"protocol": "tcp", "port_range_min": port, "port_range_max": port} for port in (22, 443)]
    addresses = {"cidr": "10.8.0.0/20", "dns_nameservers": [{"get_param": "dns"}]}
    resources = {
        "net": _resource("Neutron::Net", name="shop"),
        "subnet": _resource("Neutron::Subnet", name="shop", network={"get_resource": "net"}, **addresses),
        "firewall": _resource("Neutron::SecurityGroup", name="shop", rules=rules),
        "spread": _resource("Nova::ServerGroup", name="shop", policies=["soft-anti-affinity"]),
    }
    for index in range(resource_count // 4 - 1):
        resources |= _server(index)
    return {
        "heat_template_version": "2021-04-16",
        "parameters": {
            "release": {"type": "string", "default": "1"},
            "dns": {"type": "string", "default": "192.0.2.53"},
        },
        "resources": resources,
    }


def _server(index: int) -> dict[str, Any]:
    port, server, volume = (f"{noun}-{index}" for noun in ("port", "server", "volume"))
    script = {"template": "#!/bin/sh\ndeploy VERSION\n", "params": {"VERSION": "stable" if index % 4 else _RELEASE}}
    return {
        port: _resource(
            "Neutron::Port",
            name=port,
            network={"get_resource": "net"},
            fixed_ips=[{"subnet": {"get_resource": "subnet"}, "ip_address": str(IPv4Address("10.8.1.0") + index)}],
            security_groups=[{"get_resource": "firewall"}],
        ),
        server: _resource(
            "Nova::Server",
            name=server,
            image="bench",
            flavor="bench",
            networks=[{"port": {"get_resource": port}}],
            scheduler_hints={"group": {"get_resource": "spread"}},
            metadata={"release": _RELEASE},
            user_data_format="RAW",
            user_data={"str_replace": script},
        ),
        volume: _resource("Cinder::Volume", name=volume, size=1, metadata={"release": _RELEASE}),
        f"attachment-{index}": _resource(
            "Cinder::VolumeAttachment", instance_uuid={"get_resource": server}, volume_id={"get_resource": volume}
        ),
    }


def _resource(kind: str, **properties: object) -> dict[str, Any]:
    return {"type": f"OS::{kind}", "properties": properties}
