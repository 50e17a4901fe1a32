"""QoS policies, their bandwidth limit rules, and the types of rule."""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import NUMBER_MAX, Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.network.collection import (
    NOTES,
    Collection,
    Wanted,
    given_flag,
    given_text,
    key_of,
    notes_of,
    owner_of,
    update_notes,
)
from ringstead_common.messages import short
from scheduler.answers.networks import QosPolicyDetails
from scheduler.answers.neutron import OWNER, common_fields
from scheduler.records.network.networks import Direction
from scheduler.records.network.qos import BandwidthLimitRecord
from scheduler.requests import qos_policies as qos

EXTENSIONS: Final = {
    "qos": "QoS policies with bandwidth limits",
    "qos-bw-limit-direction": "Bandwidth limits in both directions",
    "qos-default": "A default QoS policy for a project's networks",
    "qos-port-network-policy": "Ports show their network's QoS policy",
    "qos-rule-type-details": "Details of the types of QoS rule",
}
"""Only a cluster with libvirt hosts has them."""
_TYPE: Final = "bandwidth_limit"
_DIRECTIONS: Final = tuple(each.value for each in Direction)
_LIMIT: Final = ("direction", "max_kbps", "max_burst_kbps")


def _limit(record: BandwidthLimitRecord) -> Json:
    return {
        "id": record.id,
        "type": _TYPE,
        "direction": record.direction.value,
        "max_kbps": record.rate_kbps,
        "max_burst_kbps": record.burst_kbit,
    }


def _policy(details: QosPolicyDetails) -> Json:
    record, rules = details.record, [_limit(each) | {"qos_policy_id": each.policy_id} for each in details.limits]
    return {**common_fields(record), "shared": record.shared, "is_default": record.is_default, "rules": rules}


async def _read_policies(call: Call, wanted: Wanted) -> list[Json]:
    return [_policy(each) for each in await call.ask(qos.ListQosPolicies(wanted.project, wanted.id, keys=wanted.keys))]


async def _read_limits(call: Call, wanted: Wanted) -> list[Json]:
    """List a policy's rules.

    As in Neutron, a rule names its policy only inside it. openstacksdk takes a rule that does for another.
    """
    rules = (await POLICIES.find(call))["rules"]
    return [{name: value for name, value in rule.items() if name != "qos_policy_id"} for rule in rules]


POLICIES: Final = Collection(
    "policy", "QosPolicy", _read_policies, qos.UpdateQosPolicy, "qos/policies", {"name": "name", "shared": "shared"}
)
LIMITS: Final = Collection(
    "bandwidth_limit_rule", "QosRule", _read_limits, path="qos/policies/{policy}/bandwidth_limit_rules"
)
routes, limit_routes, type_routes = POLICIES.routes(), LIMITS.routes(), Routes("/v2.0/qos/rule-types")
tag_routes = POLICIES.with_tags(Routes("/v2.0/policies"))
"""Where Neutron has them."""


@routes.post("", Rule.ADMIN, 201)
async def create_policy(call: Call) -> Json:
    body = (await POLICIES.body(call)).only("name", "shared", "is_default", *OWNER, *NOTES)
    create = qos.CreateQosPolicy(
        body.text("name", ""),
        owner_of(call, body),
        shared=body.flag("shared", False),
        is_default=body.flag("is_default", False),
        notes=notes_of(body),
        any_name=True,
    )
    return await POLICIES.answer(call, (await call.ask(create)).record.id)


@routes.put("/{policy}", Rule.ADMIN)
async def update_policy(call: Call) -> Json:
    """Change anything but a policy's rules."""
    item, body = await POLICIES.change(call, "name", "shared", "is_default")
    shared, is_default = given_flag(body, "shared"), given_flag(body, "is_default")
    update = qos.UpdateQosPolicy(
        *key_of(item), given_text(body, "name"), shared, is_default, notes=update_notes(call, body)
    )
    await call.ask(update)
    return await POLICIES.answer(call)


@routes.delete("/{policy}", Rule.ADMIN, 204)
async def delete_policy(call: Call) -> None:
    """Delete an unused policy."""
    await call.ask(qos.DeleteQosPolicy(*key_of(await POLICIES.find(call))))


def _direction(body: Fields, default: str) -> Direction:
    return Direction(body.choice("direction", _DIRECTIONS, default))


@limit_routes.post("", Rule.ADMIN, 201)
async def create_limit(call: Call) -> Json:
    """Answered when the hosts enforce it."""
    policy, body = await POLICIES.find(call), (await LIMITS.body(call)).only(*_LIMIT, *OWNER, type=_TYPE)
    limit = qos.Limit(_direction(body, "egress"), body.integer("max_kbps"), body.integer("max_burst_kbps", 0))
    return {LIMITS.noun: _limit(await call.ask(qos.AddBandwidthLimit(*key_of(policy), limit)))}


@limit_routes.put("/{bandwidth_limit_rule}", Rule.ADMIN)
async def update_limit(call: Call) -> Json:
    """Answered when the hosts enforce it."""
    policy, item = await POLICIES.find(call), await LIMITS.find(call)
    body = (await LIMITS.body(call)).only(*_LIMIT, **item, qos_policy_id=policy["id"])
    rate, burst = (body.integer(name) if name in body else None for name in ("max_kbps", "max_burst_kbps"))
    direction = _direction(body, item["direction"]) if "direction" in body else None
    update = qos.UpdateBandwidthLimit(*key_of(policy), item["id"], direction, rate, burst)
    return {LIMITS.noun: _limit(await call.ask(update))}


@limit_routes.delete("/{bandwidth_limit_rule}", Rule.ADMIN, 204)
async def delete_limit(call: Call) -> None:
    """Answered when the hosts have lifted it."""
    policy, item = await POLICIES.find(call), await LIMITS.find(call)
    await call.ask(qos.RemoveBandwidthLimit(*key_of(policy), item["id"]))


@type_routes.get("", Rule.READER)
async def list_rule_types(call: Call) -> Json:
    """Bandwidth limits, if the cluster can enforce them."""
    return {"rule_types": [{"type": _TYPE}] if await call.ask(qos.CanLimitBandwidth()) else []}


@type_routes.get("/{rule_type}", Rule.READER)
async def show_rule_type(call: Call) -> Json:
    if call.path("rule_type") != _TYPE or not await call.ask(qos.CanLimitBandwidth()):
        raise ApiError(404, f"the QoS rule type {short(call.path('rule_type'))!r} is not supported")
    numbers = {"parameter_type": "range", "parameter_values": {"start": 0, "end": NUMBER_MAX}}
    parameters = [
        {"parameter_name": "direction", "parameter_type": "choices", "parameter_values": list(_DIRECTIONS)},
        *({"parameter_name": name, **numbers} for name in ("max_kbps", "max_burst_kbps")),
    ]
    return {"rule_type": {"type": _TYPE, "drivers": [{"name": "libvirt", "supported_parameters": parameters}]}}
