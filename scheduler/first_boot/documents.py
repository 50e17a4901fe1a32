"""The files of a config drive, in the two layouts that guests read. Pure.

The formats are those that cloud-init 22.4 parses in `DataSourceNoCloud` and `cloudinit.sources.helpers.openstack`.
NoCloud's network configuration is version 1, which is also what cloud-init converts OpenStack's into.

Keys and host name are metadata, so user data never has to be merged with anything.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from ipaddress import ip_network
from typing import Any, Final

from scheduler.first_boot.guest import Guest, GuestAddress, GuestDevice, GuestInterface

OPENSTACK_VERSIONS: Final = ("2018-08-27", "latest")
"""cloud-init prefers a version that it knows; other agents read `latest`."""


def nocloud_files(guest: Guest) -> dict[str, bytes]:
    """Return the files of a NoCloud seed by path, for a file system labelled `cidata`."""
    meta = {
        "instance-id": guest.instance_id,
        "local-hostname": guest.hostname,
        "public-keys": list(guest.public_keys),
        "meta": dict(guest.metadata),
    }
    meta |= {"availability-zone": guest.zone} if guest.zone else {}
    files = {"meta-data": _yaml(meta), "user-data": guest.user_data}
    # Unlike OpenStack's data sources, NoCloud does not look for `ephemeral0` and `swap` by itself.
    aliases = {name: f"/dev/disk/by-label/{label}" for name, label in guest.disk_labels.items()}
    if guest.password or aliases:
        files["vendor-data"] = _vendor_config(guest.password, aliases).encode()
    if guest.interfaces:
        cards = [_nocloud_card(index, card) for index, card in enumerate(_distinct_routes(guest.interfaces))]
        files["network-config"] = _yaml({"version": 1, "config": cards})
    return files


def openstack_files(guest: Guest) -> dict[str, bytes]:
    """Return the files of an OpenStack config drive by path, for a file system labelled `config-2`."""
    meta = {
        "uuid": guest.instance_id,
        "name": guest.name or guest.hostname,
        "hostname": guest.hostname,
        "launch_index": guest.launch_index,
        "availability_zone": guest.zone,
        "project_id": guest.project,
        "devices": [_device(each) for each in guest.devices],
        "public_keys": {f"key-{index}": key for index, key in enumerate(guest.public_keys)},
        "meta": dict(guest.metadata),
    }
    if guest.certificates:
        meta["keys"] = [{"name": f"x509-{n}", "type": "x509", "data": pem} for n, pem in enumerate(guest.certificates)]
    if guest.password:
        meta["admin_pass"] = guest.password
    files = {"meta_data.json": json.dumps(meta, ensure_ascii=False).encode()}
    if guest.password:
        files["vendor_data.json"] = json.dumps({"cloud-init": _vendor_config(guest.password, {})}).encode()
    if guest.user_data:
        files["user_data"] = guest.user_data
    if guest.interfaces:
        files["network_data.json"] = json.dumps(_network_data(_distinct_routes(guest.interfaces))).encode()
    return {f"openstack/{version}/{name}": data for version in OPENSTACK_VERSIONS for name, data in files.items()}


def _yaml(document: object) -> bytes:
    """Write a document as YAML, with libyaml if PyYAML has it, which is several times faster."""
    import yaml

    return yaml.dump(document, Dumper=getattr(yaml, "CSafeDumper", yaml.SafeDumper)).encode()


def _device(device: GuestDevice) -> dict[str, Any]:
    """Describe a tagged device as Nova does. Nova writes `none` for a bus or address that it does not know."""
    own: dict[str, Any] = {"type": "disk", "serial": device.key, **({"path": device.path} if device.path else {})}
    if device.is_nic:
        own = {"type": "nic", "mac": device.key, "vf_trusted": False}
    return own | {"bus": device.bus or "none", "address": device.address or "none", "tags": [device.tag]}


def _vendor_config(password: str, device_aliases: dict[str, str]) -> str:
    """Return the cloud-config with the password and the devices' aliases.

    cloud-init does not read `admin_pass`, so it gets the password as vendor data, which user data can override.
    """
    config: dict[str, Any] = {"password": password, "chpasswd": {"expire": False}} if password else {}
    config |= {"device_aliases": device_aliases} if device_aliases else {}
    return "#cloud-config\n" + json.dumps(config, ensure_ascii=False)


def _distinct_routes(cards: Sequence[GuestInterface]) -> list[GuestInterface]:
    """Return the cards with only the first route to each destination, default routes too.

    A second route would keep its card from coming up.
    """
    seen: set[object] = set()

    def distinct(given: GuestAddress) -> GuestAddress:
        gateway = None if given.address.version in seen else given.gateway
        routes = tuple(route for route in given.routes if route[0] not in seen)
        seen.update([given.address.version] if gateway else [], (route[0] for route in routes))
        return GuestAddress(given.address, gateway, routes)

    return [replace(card, addresses=tuple(map(distinct, card.addresses))) for card in cards]


def _nocloud_card(index: int, card: GuestInterface) -> dict[str, Any]:
    subnets: list[dict[str, Any]] = [
        {
            "type": "static" if each.address.version == 4 else "static6",
            "address": str(each.address),
            **({"gateway": str(each.gateway)} if each.gateway else {}),
            **({"routes": [{"network": str(to), "gateway": str(by)} for to, by in each.routes]} if each.routes else {}),
        }
        for each in card.addresses
    ] or [{"type": "dhcp4"}]
    if card.dns:
        subnets[0]["dns_nameservers"] = [str(server) for server in card.dns]
    if card.search_domain:
        subnets[0]["dns_search"] = [card.search_domain]
    mtu = {"mtu": card.mtu} if card.mtu else {}
    return {"type": "physical", "name": f"eth{index}", "mac_address": card.mac.lower(), "subnets": subnets, **mtu}


def _network_data(cards: Sequence[GuestInterface]) -> dict[str, Any]:
    links: list[dict[str, Any]] = []
    networks: list[dict[str, Any]] = []
    for index, card in enumerate(cards):
        name, mtu = f"eth{index}", {"mtu": card.mtu} if card.mtu else {}
        links.append({"id": name, "name": name, "type": "phy", "ethernet_mac_address": card.mac.lower(), **mtu})
        search = {"dns_search": [card.search_domain]} if card.search_domain else {}
        for network in [_static_network(each) for each in card.addresses] or [{"type": "ipv4_dhcp"}]:
            networks.append({"id": f"network{len(networks)}", "link": name, **network, **search})
    servers = dict.fromkeys(str(server) for card in cards for server in card.dns)
    return {"links": links, "networks": networks, "services": [{"type": "dns", "address": each} for each in servers]}


def _static_network(given: GuestAddress) -> dict[str, Any]:
    anywhere = ip_network("0.0.0.0/0" if given.address.version == 4 else "::/0")
    routes = [(anywhere, given.gateway), *given.routes] if given.gateway else [*given.routes]
    routes.sort(key=lambda route: not route[1].is_unspecified)  # a gateway outside the subnet needs its own route first
    return {
        "type": f"ipv{given.address.version}",
        "ip_address": str(given.address.ip),
        "netmask": str(given.address.netmask),
        "routes": [{"network": str(to[0]), "netmask": str(to.netmask), "gateway": str(by)} for to, by in routes],
    }
