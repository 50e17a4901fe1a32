"""What a project holds, in a form that is equal after two engines have done the same work."""

from __future__ import annotations

import json
import re
from typing import Any

from bench.openstack import COMPUTE, Cloud

_NETWORK = "/network/v2.0"
_LISTS = {
    f"{COMPUTE}/servers/detail": "status flavor image metadata tags key_name OS-EXT-SRV-ATTR:user_data",
    f"{COMPUTE}/os-server-groups": "policy members",
    "/volume/v3/volumes/detail": "status size description metadata bootable attachments.server_id",
    f"{_NETWORK}/networks": "subnets shared port_security_enabled tags",
    f"{_NETWORK}/subnets": "network_id cidr gateway_ip allocation_pools dns_nameservers host_routes enable_dhcp",
    f"{_NETWORK}/ports": "network_id fixed_ips device_id security_groups allowed_address_pairs",
    f"{_NETWORK}/security-groups": "",
    f"{_NETWORK}/security-group-rules": (
        "security_group_id direction ethertype protocol port_range_min port_range_max remote_ip_prefix remote_group_id"
    ),
    f"{_NETWORK}/routers": "external_gateway_info.network_id routes",
    f"{_NETWORK}/floatingips": "floating_network_id port_id fixed_ip_address",
}
"""The fields that are compared besides the name. Times, hosts and MAC addresses differ by chance."""
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def inventory(cloud: Cloud) -> list[str]:
    """One sorted line for each resource, with names in place of IDs."""
    lists = {path: next(iter(cloud.call(path).values())) for path in _LISTS}
    names = {item["id"]: item.get("name") or "" for items in lists.values() for item in items}
    return sorted(
        f"{path} {names[item['id']]} {json.dumps({key: _value(item, key, names) for key in _LISTS[path].split()})}"
        for path, items in lists.items()
        for item in items
    )


def _value(value: Any, path: str, names: dict[str, str]) -> Any:
    if isinstance(value, list):
        return sorted((_value(each, path, names) for each in value), key=str)
    if path and value is not None:
        key, _, rest = path.partition(".")
        return _value(value[key], rest, names)
    return json.loads(_UUID.sub(lambda found: names.get(found[0], found[0]), json.dumps(value)))
