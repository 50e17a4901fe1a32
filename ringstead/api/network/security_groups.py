"""Security groups and their rules.

The hosts' filter keeps no connection state and knows only IPv4. So groups say `stateful: false`, and a new one lacks
Neutron's rules for all egress: without state, those would let everything in.
"""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    NOTES,
    OWNER,
    Collection,
    common_fields,
    given_text,
    key_of,
    notes_of,
    owned_by,
    owner_of,
    scope,
)
from scheduler.lifecycle.networking.security_groups import NewRule
from scheduler.networks.errors import Unenforceable
from scheduler.networks.ports import DEFAULT_GROUP
from scheduler.records.networks import Direction, RuleRecord
from scheduler.records.store import NameTaken
from scheduler.service import security_groups as groups
from scheduler.service.errors import ServiceError

_PROTOCOLS: Final = {"": "any", "0": "any", "ip": "any", "1": "icmp", "6": "tcp", "17": "udp"}
_FIXED: Final[Json] = {"stateful": False, "shared": False}


def _rule(record: RuleRecord, project: str) -> Json:
    return {
        "id": record.id,
        **owned_by(project),
        "description": record.description,
        "tags": [],
        "security_group_id": record.group_id,
        "direction": record.direction.value,
        "ethertype": "IPv4",
        "protocol": None if record.protocol == "any" else record.protocol,
        "port_range_min": record.port_min or None,
        "port_range_max": record.port_max or None,
        "remote_ip_prefix": record.remote_cidr or None,
        "remote_group_id": record.remote_group_id or None,
        "remote_address_group_id": None,
    }


def _group(details: groups.SecurityGroupDetails) -> Json:
    rules = [_rule(each.record, details.record.project) for each in details.rules]
    return {**common_fields(details.record), **_FIXED, "security_group_rules": rules}


async def _read_groups(call: Call, item_id: str) -> list[Json]:
    # Every project has a group of this name, and an administrator who names no project means their own.
    own = call.query.text("name", "") == DEFAULT_GROUP and not any(name in call.query for name in (*OWNER, "id"))
    wanted = groups.ListSecurityGroups(
        call.project if own else scope(call), default_of="" if item_id else call.project, with_servers=False
    )
    return [_group(each) for each in await call.ask(wanted)]


async def _read_rules(call: Call, item_id: str) -> list[Json]:
    return [rule for group in await _read_groups(call, item_id) for rule in group["security_group_rules"]]


GROUPS: Final = Collection("security_group", "SecurityGroup", _read_groups, groups.UpdateSecurityGroup)
RULES: Final = Collection("security_group_rule", "SecurityGroupRule", _read_rules)
routes, rule_routes = GROUPS.routes(), RULES.routes()


@routes.post("", Rule.MEMBER, 201)
async def create_group(call: Call) -> Json:
    """It allows nothing yet."""
    body = (await GROUPS.body(call)).only("name", *OWNER, *NOTES, **_FIXED)
    group = await call.ask(groups.CreateSecurityGroup(body.text("name"), owner_of(call, body), notes_of(body)))
    return {"security_group": _group(groups.SecurityGroupDetails(group))}


@routes.put("/{security_group}", Rule.MEMBER)
async def update_group(call: Call) -> Json:
    """Name and description."""
    item, body = await GROUPS.change(call, "name")
    await call.ask(groups.UpdateSecurityGroup(*key_of(item), given_text(body, "name"), notes_of(body)))
    return await GROUPS.answer(call)


@routes.delete("/{security_group}", Rule.MEMBER, 204)
async def delete_group(call: Call) -> None:
    """An unused one."""
    await call.ask(groups.DeleteSecurityGroup(*key_of(await GROUPS.find(call))))


@rule_routes.post("", Rule.MEMBER, 201)
async def create_rules(call: Call) -> Json:
    """One rule, or several of one group as Ansible sends them: all or none. Answered when the hosts enforce them."""
    body = await call.body()
    bulk = body.parts("security_group_rules")
    parts = bulk or [body.part("security_group_rule")]
    group_id, project = key_of(await GROUPS.find(call, parts[0].text("security_group_id")))
    wanted = tuple(_new_rule(each, group_id, project) for each in parts)
    try:
        rules = [_rule(each, project) for each in await call.ask(groups.AddRules(group_id, project, wanted))]
    except ServiceError as error:
        # Clients take a 409 to mean that the rule exists, and go on.
        if isinstance(error.__cause__, Unenforceable):
            raise ApiError(400, str(error)) from error
        if isinstance(error.__cause__, NameTaken):
            raise ApiError(409, str(error), "SecurityGroupRuleExists") from error
        raise
    return {"security_group_rules": rules} if bulk else {"security_group_rule": rules[0]}


def _new_rule(body: Fields, group_id: str, project: str) -> NewRule:
    known = (
        "direction",
        "ethertype",
        "protocol",
        "port_range_min",
        "port_range_max",
        "remote_ip_prefix",
        "remote_group_id",
    )
    body.only(*known, "description", "security_group_id", **owned_by(project))
    if body.text("security_group_id") != group_id:
        raise body.wrong("security_group_id", "must be the same for all rules of a request")
    if body.text("ethertype", "IPv4").lower() != "ipv4":
        raise body.wrong("ethertype", "must be IPv4: XCP-ng cannot enforce rules for IPv6")
    protocol = str(body.values.get("protocol") or "").lower()
    first, last = body.integer("port_range_min", -1), body.integer("port_range_max", -1)
    if _PROTOCOLS.get(protocol, protocol) == "icmp" and max(first, last) >= 0:
        raise ApiError(400, "XCP-ng cannot match ICMP types and codes; leave them out")
    return NewRule(
        Direction(body.choice("direction", ("ingress", "egress"))),
        _PROTOCOLS.get(protocol, protocol),
        None if max(first, last) < 0 else (body.integer("port_range_min"), body.integer("port_range_max")),
        remote_cidr=body.text("remote_ip_prefix", ""),
        remote_group=body.text("remote_group_id", ""),
        description=body.text("description", ""),
    )


@rule_routes.delete("/{security_group_rule}", Rule.MEMBER, 204)
async def delete_rule(call: Call) -> None:
    """Answered when the hosts no longer allow it."""
    rule = await RULES.find(call)
    await call.ask(groups.RemoveRule(rule["security_group_id"], rule["project_id"], rule["id"]))
