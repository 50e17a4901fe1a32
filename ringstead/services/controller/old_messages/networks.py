"""Old messages about networks, security groups and routers."""

from __future__ import annotations

from ringstead.services.controller.old_messages.reading import Message, Reader, project, text, words
from scheduler.networks.operations.security_groups import NewRule
from scheduler.networks.operations.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewNic
from scheduler.records.network.networks import Direction, Protection
from scheduler.requests import networks, routers, security_groups


def network_readers() -> dict[str, Reader]:
    return {**_networks(), **_security_groups(), **_routers()}


def new_nic(message: Message) -> NewNic:
    return NewNic(text(message, "network"), words(message, "addresses"))


def _networks() -> dict[str, Reader]:
    return {
        "network.create": _new_network,
        "network.extend": lambda m: networks.ExtendNetwork(m["name"], project(m)),
        "network.list": lambda m: networks.ListNetworks(text(m, "project")),
        "network.show": lambda m: networks.ShowNetwork(m["name"], text(m, "project")),
        "network.delete": lambda m: networks.DeleteNetwork(m["name"], project(m)),
        "subnet.create": lambda m: networks.CreateSubnet(m["name"], project(m), m["network"], _new_subnet(m)),
        "subnet.list": lambda m: networks.ListSubnets(text(m, "project")),
        "subnet.delete": lambda m: networks.DeleteSubnet(m["name"], project(m)),
        "server.nic-add": lambda m: networks.AddCard(m["name"], project(m), new_nic(m), words(m, "security_groups")),
        "server.nic-remove": lambda m: networks.RemoveCard(m["name"], project(m), m["card"]),
    }


def _security_groups() -> dict[str, Reader]:
    return {
        "security-group.create": lambda m: security_groups.CreateSecurityGroup(m["name"], project(m)),
        "security-group.list": lambda m: security_groups.ListSecurityGroups(text(m, "project")),
        "security-group.show": lambda m: security_groups.ShowSecurityGroup(m["name"], text(m, "project")),
        "security-group.delete": lambda m: security_groups.DeleteSecurityGroup(m["name"], project(m)),
        "security-group.allow": lambda m: security_groups.AddRule(m["name"], project(m), _new_rule(m)),
        "security-group.revoke": lambda m: security_groups.RemoveRule(m["name"], project(m), m["rule"]),
        "server.security-groups": lambda m: security_groups.ChangeServerGroups(
            m["name"], project(m), words(m, "add"), words(m, "remove")
        ),
    }


def _routers() -> dict[str, Reader]:
    return {
        "router.create": lambda m: routers.CreateRouter(
            m["name"],
            project(m),
            m["external"],
            m["flavor"],
            m["image"],
            subnets=words(m, "subnets"),
            address=text(m, "address"),
            zone=text(m, "zone"),
        ),
        "router.list": lambda m: routers.ListRouters(text(m, "project")),
        "router.add-subnet": lambda m: routers.AddRouterSubnet(m["name"], project(m), m["subnet"]),
        "router.remove-subnet": lambda m: routers.RemoveRouterSubnet(m["name"], project(m), m["subnet"]),
        "router.delete": lambda m: routers.DeleteRouter(m["name"], project(m)),
        "floating-ip.create": lambda m: routers.CreateFloatingIp(text(m, "address"), project(m), m["network"]),
        "floating-ip.list": lambda m: routers.ListFloatingIps(text(m, "project")),
        "floating-ip.attach": lambda m: routers.AttachFloatingIp(
            m["address"], project(m), m["server"], text(m, "fixed_address")
        ),
        "floating-ip.detach": lambda m: routers.DetachFloatingIp(m["address"], project(m)),
        "floating-ip.delete": lambda m: routers.DeleteFloatingIp(m["address"], project(m)),
    }


def _new_network(message: Message) -> networks.CreateNetwork:
    wanted = NewNetwork(
        pool_network=text(message, "pool_network"),
        vlan=message.get("vlan"),
        device=text(message, "device"),
        protection=Protection(message["protection"]),
        shared=bool(message.get("shared")),
        external=bool(message.get("external")),
    )
    subnet = None if message.get("cidr") is None else _new_subnet(message)
    return networks.CreateNetwork(message["name"], project(message), wanted, subnet)


def _new_subnet(message: Message) -> NewSubnet:
    start, end = message.get("range") or ("", "")
    return NewSubnet(text(message, "cidr"), message.get("gateway"), start, end, words(message, "dns"))


def _new_rule(message: Message) -> NewRule:
    ports = message.get("ports")
    return NewRule(
        Direction.EGRESS if message.get("egress") else Direction.INGRESS,
        text(message, "protocol"),
        None if ports is None else (int(ports[0]), int(ports[1])),
        remote_cidr=text(message, "remote"),
        remote_group=text(message, "remote_group"),
    )
