"""Random templates. A design is a value for each knob, so an update can turn a few, and the result is easy to predict."""

from __future__ import annotations

import json
from collections import Counter
from random import Random
from typing import Any

from scheduler.records.applications.stack_source import StackSource

Design = dict[str, Any]

SECRET = "correct-horse-battery"
SCALED_DATA, SCRATCH = "scaled data", "scratch"
"""The volumes of a scaling group's members. The template gives up the second."""
KNOBS = {
    "filtered": (True, False),  # replaces the network
    "address": (None, 50, 51),
    "mac": (None, "02:00:00:00:00:01"),  # replaces the port, which must hand its address over
    "open port": (22, 80),
    "server": (None, None, "one", "two"),  # its user data, which replaces it
    "own nic": (False, False, True),
    "volume": (None, "empty", "debian"),  # its content, which replaces it
    "attached": (True, False),
    "retained": (False, False, False, True),
    "external": (False, True),
    "floating": (*[False] * 7, True),
    "members": (0, 0, 0, 1, 2),
    "member type": ("port.yaml", "volume.yaml"),
    "scaling": (0, 0, 1, 2),  # the least size
    "scaled type": ("port", "kept.yaml", "kept.yaml", "given up.yaml"),  # the templates add a volume to the port
    "desired": (None, 0, 1),  # members above the least size, so that an update can shrink the group
    "broken": (False, False, False, True),
}


def draw(random: Random) -> Design:
    return {name: random.choice(values) for name, values in KNOBS.items()}


def vary(design: Design, random: Random) -> Design:
    return design | {name: random.choice(KNOBS[name]) for name in [*random.sample(list(KNOBS), 5), "broken"]}


def names_of(design: Design) -> Counter[str]:
    """How many resources have each name, apart from the retained ones and the scaling group's."""
    flags = {"server": "server", "data": "volume", "router": "floating", "floating": "floating"}
    counts = {name: int(bool(design[knob])) for name, knob in flags.items()}
    return Counter(net=1, subnet=1, rules=1, port=1, member=design["members"], **counts)


def source_of(design: Design, external_id: str) -> StackSource:
    resources = _network(design) | _compute(design) | _groups(design)
    if design["external"]:
        resources["external"] = {"type": "OS::Cinder::Volume", "external_id": external_id}
    if design["broken"]:  # it fails late, with a message that quotes the secret
        text = {"list_join": ["", [{"get_param": "secret"}, {"get_attr": ["port", "mac_address"]}]]}
        broken = _resource("Neutron::Port", network=_ref("net"), fixed_ips=[{"ip_address": text}])
        resources["broken"] = broken | {"depends_on": list(resources)}
    template = _template(resources, secret={"type": "string", "hidden": True})
    return StackSource(template, files=_FILES, parameters={"secret": SECRET})


def _network(design: Design) -> Design:
    rule = {"protocol": "tcp", "port_range_min": design["open port"], "port_range_max": design["open port"]}
    resources = {
        "net": _resource("Neutron::Net", name="net", port_security_enabled=design["filtered"]),
        "subnet": _resource("Neutron::Subnet", name="subnet", network=_ref("net"), cidr="10.0.0.0/24"),
        "rules": _resource("Neutron::SecurityGroup", name="rules", rules=[rule]),
        "port": _resource(
            "Neutron::Port",
            name="port",
            network=_ref("net"),
            mac_address=None if design["filtered"] else design["mac"],
            fixed_ips=design["address"] and [{"ip_address": f"10.0.0.{design['address']}"}],
            security_groups=[_ref("rules")] * design["filtered"],
        ),
    }
    if design["floating"]:
        resources |= {
            "router": _resource("Neutron::Router", name="router", external_gateway_info={"network": "foreign"}),
            "interface": _resource("Neutron::RouterInterface", router=_ref("router"), subnet=_ref("subnet")),
            "floating": _resource("Neutron::FloatingIP", floating_network="foreign"),
            "link": _resource("Neutron::FloatingIPAssociation", floatingip_id=_ref("floating"), port_id=_ref("port")),
        }
    return resources


def _compute(design: Design) -> Design:
    resources = {}
    if design["server"]:
        nics = [{"port": _ref("port")}, *[{"network": _ref("net")}] * design["own nic"]]
        boot = {"user_data": f"#!/bin/sh\necho {design['server']}", "user_data_format": "RAW"}
        resources["server"] = _resource(
            "Nova::Server", name="server", flavor="small", image="debian", networks=nics, **boot
        )
    if design["volume"]:
        resources["data"] = _resource(
            "Cinder::Volume", name="data", size=1, image={"debian": "debian"}.get(design["volume"])
        )
    if design["server"] and design["volume"] and design["attached"]:
        resources["plug"] = _resource("Cinder::VolumeAttachment", instance_uuid=_ref("server"), volume_id=_ref("data"))
    if design["retained"]:
        resources["kept"] = _resource("Cinder::Volume", name="kept", size=1) | {"deletion_policy": "Retain"}
    return resources


def _groups(design: Design) -> Design:
    resources, after = {}, {"depends_on": "subnet"}
    if design["members"]:
        member = {"type": design["member type"], "properties": {"net": _ref("net")}}
        resources["group"] = _resource("Heat::ResourceGroup", count=design["members"], resource_def=member) | after
    if design["scaling"]:
        member = _resource("Neutron::Port", name="scaled", network=_ref("net"))
        if design["scaled type"] != "port":
            member = {"type": design["scaled type"], "properties": {"net": _ref("net")}}
        desired = None if design["desired"] is None else design["scaling"] + design["desired"]
        sizes = {"min_size": design["scaling"], "max_size": 3, "desired_capacity": desired}
        resources["scaling"] = _resource("Heat::AutoScalingGroup", resource=member, **sizes) | after
        policy = {"auto_scaling_group_id": _ref("scaling"), "adjustment_type": "change_in_capacity"}
        for name, change in (("grow", 1), ("shrink", -1)):
            resources[name] = _resource("Heat::ScalingPolicy", scaling_adjustment=change, **policy)
    return resources


def _resource(kind: str, **properties: object) -> Design:
    return {"type": f"OS::{kind}", "properties": {key: each for key, each in properties.items() if each is not None}}


def _ref(name: str) -> Design:
    return {"get_resource": name}


def _template(resources: Design, **parameters: object) -> str:
    return json.dumps({"heat_template_version": "2021-04-16", "parameters": parameters, "resources": resources})


_FILES = {
    name: _template({"inner": inner}, net={"type": "string"})
    for name, inner in (
        ("port.yaml", _resource("Neutron::Port", name="member", network={"get_param": "net"})),
        ("volume.yaml", _resource("Cinder::Volume", name="member", size=1)),
    )
}
_SCALED_PORT = _resource("Neutron::Port", name="scaled", network={"get_param": "net"})
_FILES |= {
    name: _template({"port": _SCALED_PORT, "disk": disk}, net={"type": "string"})
    for name, disk in (
        ("kept.yaml", _resource("Cinder::Volume", name=SCALED_DATA, size=1)),
        ("given up.yaml", _resource("Cinder::Volume", name=SCRATCH, size=1) | {"deletion_policy": "Delete"}),
    )
}
