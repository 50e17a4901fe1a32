"""The control socket's messages about networking, as requests of the cloud service, and their answers as JSON."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from ringstead.processes.control import Answer, Operation
from ringstead.services.controller.answers import plain, server
from ringstead.services.controller.messages import Message, Serve, project, text, words
from scheduler.lifecycle.networking.security_groups import NewRule
from scheduler.lifecycle.networking.subnets import NewNetwork, NewSubnet
from scheduler.networks.ports import NewCard
from scheduler.records.networks import Direction, Protection
from scheduler.service import networks, routers, security_groups


def network_operations(serve: Serve) -> dict[str, Operation]:
    """All of them, by name."""
    return {**_networks(serve), **_security_groups(serve), **_routers(serve)}


def new_card(message: Message) -> NewCard:
    """A network card."""
    return NewCard(text(message, "network"), words(message, "addresses"))


def _networks(serve: Serve) -> dict[str, Operation]:
    return {
        "network.create": serve(_new_network, _network_work),
        "network.extend": serve(lambda m: networks.ExtendNetwork(m["name"], project(m)), _network_work),
        "network.list": serve(lambda m: networks.ListNetworks(text(m, "project")), _many("networks", _network)),
        "network.show": serve(lambda m: networks.ShowNetwork(m["name"], text(m, "project")), _one("network", _network)),
        "network.delete": serve(lambda m: networks.DeleteNetwork(m["name"], project(m)), _network_work),
        "subnet.create": serve(
            lambda m: networks.CreateSubnet(m["name"], project(m), m["network"], _new_subnet(m)), _one("subnet", _flat)
        ),
        "subnet.list": serve(lambda m: networks.ListSubnets(text(m, "project")), _many("subnets", _flat)),
        "subnet.delete": serve(lambda m: networks.DeleteSubnet(m["name"], project(m)), _one("subnet")),
        "server.nic-add": serve(
            lambda m: networks.AddCard(m["name"], project(m), new_card(m), words(m, "security_groups")), _card_work
        ),
        "server.nic-remove": serve(lambda m: networks.RemoveCard(m["name"], project(m), m["card"]), _card_work),
    }


def _security_groups(serve: Serve) -> dict[str, Operation]:
    group, rule = _one("security_group"), _one("rule", _flat)
    return {
        "security-group.create": serve(lambda m: security_groups.CreateSecurityGroup(m["name"], project(m)), group),
        "security-group.list": serve(
            lambda m: security_groups.ListSecurityGroups(text(m, "project")), _many("security_groups", _group)
        ),
        "security-group.show": serve(
            lambda m: security_groups.ShowSecurityGroup(m["name"], text(m, "project")), _one("security_group", _group)
        ),
        "security-group.delete": serve(lambda m: security_groups.DeleteSecurityGroup(m["name"], project(m)), group),
        "security-group.allow": serve(lambda m: security_groups.AddRule(m["name"], project(m), _new_rule(m)), rule),
        "security-group.revoke": serve(lambda m: security_groups.RemoveRule(m["name"], project(m), m["rule"]), rule),
        "server.security-groups": serve(
            lambda m: security_groups.ChangeServerGroups(m["name"], project(m), words(m, "add"), words(m, "remove")),
            lambda found: {"server": {"id": found.id, "name": found.name}},
        ),
    }


def _routers(serve: Serve) -> dict[str, Operation]:
    floating = _one("floating_ip")
    return {
        "router.create": serve(
            lambda m: routers.CreateRouter(
                m["name"],
                project(m),
                m["external"],
                m["flavor"],
                m["image"],
                subnets=words(m, "subnets"),
                address=text(m, "address"),
                zone=text(m, "zone"),
            ),
            _router_work,
        ),
        "router.list": serve(lambda m: routers.ListRouters(text(m, "project")), _many("routers", _router)),
        "router.add-subnet": serve(lambda m: routers.AddRouterSubnet(m["name"], project(m), m["subnet"]), _router_work),
        "router.remove-subnet": serve(
            lambda m: routers.RemoveRouterSubnet(m["name"], project(m), m["subnet"]), _router_work
        ),
        "router.delete": serve(lambda m: routers.DeleteRouter(m["name"], project(m)), _router_work),
        "floating-ip.create": serve(
            lambda m: routers.CreateFloatingIp(text(m, "address"), project(m), m["network"]), floating
        ),
        "floating-ip.list": serve(
            lambda m: routers.ListFloatingIps(text(m, "project")), _many("floating_ips", _floating)
        ),
        "floating-ip.attach": serve(
            lambda m: routers.AttachFloatingIp(m["address"], project(m), m["server"], text(m, "fixed_address")),
            floating,
        ),
        "floating-ip.detach": serve(lambda m: routers.DetachFloatingIp(m["address"], project(m)), floating),
        "floating-ip.delete": serve(lambda m: routers.DeleteFloatingIp(m["address"], project(m)), floating),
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


def _one(noun: str, write: Callable[[Any], Answer] = plain) -> Callable[[Any], Answer]:
    return lambda found: {noun: write(found)}


def _many(noun: str, write: Callable[[Any], Answer]) -> Callable[[Any], Answer]:
    return lambda found: {noun: [write(each) for each in found]}


def _flat(details: Any) -> Answer:
    """The fields of a record beside those of its details."""
    return plain(details.record) | {k: value for k, value in asdict(details).items() if k not in ("record", "task_id")}


def _network(details: networks.NetworkDetails) -> Answer:
    return {**_flat(details), "subnets": [_flat(each) for each in details.subnets]}


def _network_work(details: networks.NetworkDetails) -> Answer:
    return {"network": _network(details), "task": details.task_id}


def _card_work(card: networks.CardWork) -> Answer:
    return {"server": server(card.server), "task": card.task_id, "mac": card.mac}


def _group(details: security_groups.SecurityGroupDetails) -> Answer:
    return {**_flat(details), "rules": [_flat(each) for each in details.rules]}


def _router(details: routers.RouterDetails) -> Answer:
    return {**_flat(details), "state": "pending" if details.problem else "active"}


def _router_work(work: routers.RouterWork) -> Answer:
    return {"router": plain(work.record), "task": work.task_id}


def _floating(details: routers.FloatingIpDetails) -> Answer:
    return {**_flat(details), "state": "detached" if not details.server else "pending" if details.problem else "active"}
