"""What a template says about a server, and what the server's attributes say back."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, Final
from urllib.parse import urlencode

from scheduler.answers.networks import PortDetails
from scheduler.answers.neutron import network_view, subnet_view
from scheduler.answers.servers import ServerDetails
from scheduler.formats.public_names import zone_label
from scheduler.records.types import ServerState
from scheduler.requests.networks import ListNetworks
from scheduler.stacks.hot.schema import Property, Values
from scheduler.stacks.resource_type import Cloud, Resource
from scheduler.stacks.types.compute import server_disks, server_nics
from scheduler.stacks.types.lookups import ANY_ZONE, shown_name

_setting = partial(Property, on_change="update")


def _choice(description: str, *allowed: str) -> Property:
    """Declare a string property that takes one of these words, by default the first, and changes in place."""
    return _setting("string", description, default=allowed[0], allowed=allowed)


_HINTS: Final = {
    "group": Property("string", "Its server group.", refers_to="nova.server_group"),
    "same_host": Property("any", "One server or several, whose host it must share."),
    "different_host": Property("any", "One server or several, whose hosts it must avoid."),
    "storage": Property("string", "The kind of storage for its disks.", allowed=("local", "shared", "ring")),
}
PROPERTIES: Final = {
    "name": _setting("string", "Its name. The guest keeps its first host name."),
    "flavor": _setting("string", "Its size.", required=True, refers_to="nova.flavor"),
    "flavor_update_policy": _choice("What a new flavor does. A resize restarts the server.", "RESIZE", "REPLACE"),
    "image": _setting("string", "The image of its root disk.", refers_to="glance.image"),
    "image_update_policy": _choice("What a new image does. A rebuild erases the root disk.", "REBUILD", "REPLACE"),
    "user_data": _setting("string", "A script, cloud-config, or the reference of a config.", default=""),
    "user_data_update_policy": _choice("What new user data does.", "REPLACE", "REBUILD", "IGNORE"),
    "user_data_format": _choice(
        "In each format the guest gets the user data as it is.", "HEAT_CFNTOOLS", "RAW", "SOFTWARE_CONFIG"
    ),
    "software_config_transport": _choice(
        "It has no effect, because there are no software deployments.",
        *("POLL_SERVER_CFN", "POLL_SERVER_HEAT", "POLL_TEMP_URL", "ZAQAR_MESSAGE"),
    ),
    "key_name": Property("string", "The key pair to log in with.", refers_to="nova.keypair"),
    "admin_pass": Property("string", "The password of the guest's usual account.", on_change="refuse", secret=True),
    "admin_user": _setting(
        "string", "It has no effect, as in Heat. Name the account with `user` in a cloud-config.", has_effect=False
    ),
    "availability_zone": Property(
        "string", "Its zone. Members of a scaling group without one are spread over zones.", synonyms=ANY_ZONE
    ),
    "networks": _setting(
        "list", "Its NICs. By default the project's only network.", items=Property("map", fields=server_nics.FIELDS)
    ),
    "security_groups": Property(
        "list", "The groups of its new ports.", default=[], items=Property(refers_to="neutron.security_group")
    ),
    **server_disks.PROPERTIES,
    "scheduler_hints": Property("map", "Where it goes.", fields=_HINTS),
    "metadata": _setting("map", "Keys and values, which the guest can read.", default={}, has_text_values=True),
    "tags": _setting("list", "Its tags.", items=Property()),
    "config_drive": Property("boolean", "Give it a config drive even without a key, user data or metadata."),
    "diskConfig": Property("string", "A note: the guest grows its own partitions.", allowed=("AUTO", "MANUAL")),
    "personality": Property("map", "It must be empty. Use `write_files` in cloud-config.", default={}),
}
ATTRIBUTES: Final = {
    "name": "Its name.",
    "networks": "Lists of its addresses, by the name and by the id of each network. Floating IPs come last.",
    "addresses": "Like `networks`, but as maps with `addr`, `port`, `subnets` and more. Floating IPs come first.",
    "first_address": "The first address of its first NIC.",
    "instance_name": "Its name in `ringstead server list`.",
    "accessIPv4": "The IPv4 address that its owner has noted.",
    "accessIPv6": "The IPv6 address that its owner has noted.",
    "tags": "Its tags.",
    "console_urls": "Under `novnc` and `serial`, the page of the web console that opens them after signing in.",
}
_STATUSES: Final = {ServerState.BUILDING: "BUILD", ServerState.STOPPED: "SHUTOFF"}


async def attributes_of(cloud: Resource, server: ServerDetails, ports: Iterable[PortDetails]) -> Values:
    """Return a server's attributes: those of `ATTRIBUTES`, and further keys for `show`."""
    record = server.record
    addresses = await _addresses(cloud, server, ports)
    networks = {}
    for name, found in addresses.items():
        fixed_first = sorted(found, key=lambda each: each["OS-EXT-IPS:type"] != "fixed")
        networks[name] = [each["addr"] for each in fixed_first]
    key = urlencode({"name": record.id, "project": record.project})
    return {
        "name": shown_name(record),
        "networks": networks,
        "addresses": addresses,
        "first_address": next((each for found in networks.values() for each in found), ""),
        "instance_name": record.name,
        "accessIPv4": record.access_ipv4,
        "accessIPv6": record.access_ipv6,
        "tags": list(record.tags),
        "console_urls": dict.fromkeys(("novnc", "serial"), f"{cloud.service_url}/console/servers/console?{key}"),
        "id": record.id,
        "status": _STATUSES.get(record.state, record.state.name),
        "flavor": {"original_name": record.flavor, "ram": record.memory_mib, "vcpus": record.vcpus},
        "image": {"id": record.image_id},
        "metadata": dict(record.metadata),
        "key_name": next(iter(server.key_pairs), None),
        "OS-EXT-AZ:availability_zone": zone_label(server.zone),
    }


async def _addresses(cloud: Cloud, server: ServerDetails, ports: Iterable[PortDetails]) -> dict[str, list[Values]]:
    """Return the attribute `addresses`: the floating and fixed addresses of each NIC, by its network's name and id."""
    found: dict[str, list[Values]] = {}
    by_id = {port.record.id: port for port in ports}
    cards = server.status.cards if server.status else ()
    for nic in cards:
        keys = [nic.network]
        more: dict[str, Any] = {"port": nic.port_id or None}
        fixed = list(nic.reported)
        if port := by_id.get(nic.port_id):
            keys = [shown_name(port.network), port.network.id]
            fixed = [each.address for each in port.addresses]
            for network in await cloud.ask(ListNetworks(cloud.project, port.network.id)):
                held = {each.subnet_id for each in port.addresses}
                more["subnets"] = [subnet_view(each) for each in network.subnets if each.record.id in held]
                more["network"] = network_view(network, admin=False)
        own = [_address(each, nic.mac, "floating") for each in nic.floating]
        own += [_address(each, nic.mac, "fixed") | more for each in fixed]
        for key in keys:
            found[key] = [*found.get(key, ()), *own]
    return found


def _address(address: str, mac: str, kind: str) -> dict[str, Any]:
    """Describe one address as Nova does. `kind` is `fixed` or `floating`."""
    version = 6 if ":" in address else 4
    return {"addr": address, "version": version, "OS-EXT-IPS-MAC:mac_addr": mac, "OS-EXT-IPS:type": kind, "port": None}
