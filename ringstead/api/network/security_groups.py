"""Security groups and their rules. For ICMP, Neutron puts the type and the code in the fields of the port range."""

from __future__ import annotations

from dataclasses import replace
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
    given_flag,
    given_text,
    key_of,
    notes_of,
    owned_by,
    owner_of,
    scope,
)
from scheduler.drivers.network_plan import ANY
from scheduler.networks.errors import Unenforceable
from scheduler.networks.ports import DEFAULT_GROUP
from scheduler.networks.rules import NewRule, is_icmp
from scheduler.records.networks import Direction, RuleRecord
from scheduler.records.store import NameTaken
from scheduler.service import security_groups as groups
from scheduler.service.errors import ServiceError

_VERSIONS: Final = {"ipv4": 4, "ipv6": 6}


def _rule(record: RuleRecord, project: str) -> Json:
    protocol = record.given_protocol or record.protocol
    if (record.protocol, record.ip_version) == ("icmp", 6):  # Neutron converts the other spellings
        protocol = "58" if protocol.isdigit() else "ipv6-icmp"
    first, last = (record.port_min, record.port_max) if record.port_min else (record.icmp_type, record.icmp_code)
    return {
        "id": record.id,
        **owned_by(project),
        "description": record.description,
        "tags": [],
        "security_group_id": record.group_id,
        "direction": record.direction.value,
        "ethertype": f"IPv{record.ip_version}",
        "protocol": None if protocol == "any" else protocol,
        "port_range_min": None if first == ANY else first,
        "port_range_max": None if last == ANY else last,
        "remote_ip_prefix": (record.remote_cidr if record.given_cidr is None else record.given_cidr) or None,
        "normalized_cidr": None if record.given_cidr == "" else record.remote_cidr or None,
        "remote_group_id": record.remote_group_id or None,
        "remote_address_group_id": None,
    }


def _group(details: groups.SecurityGroupDetails) -> Json:
    rules = [_rule(each.record, details.record.project) for each in details.rules]
    return {
        **common_fields(details.record),
        "stateful": details.stateful,
        "shared": False,
        "security_group_rules": rules,
    }


async def _read_groups(call: Call, item_id: str) -> list[Json]:
    # Every project has a group of this name, and an administrator who names no project means their own.
    own = call.query.text("name", "") == DEFAULT_GROUP and not any(name in call.query for name in (*OWNER, "id"))
    wanted = groups.ListSecurityGroups(
        call.project if own else scope(call), default_of="" if item_id else call.project, with_servers=False, id=item_id
    )
    return [_group(each) for each in await call.ask(wanted)]


async def _read_rules(call: Call, item_id: str) -> list[Json]:
    wanted = groups.ListSecurityGroups(scope(call), "" if item_id else call.project, with_servers=False, rule=item_id)
    return [rule for group in await call.ask(wanted) for rule in _group(group)["security_group_rules"]]


GROUPS: Final = Collection("security_group", "SecurityGroup", _read_groups, groups.UpdateSecurityGroup)
RULES: Final = Collection("security_group_rule", "SecurityGroupRule", _read_rules)
routes, rule_routes = GROUPS.routes(), RULES.routes()


@routes.post("", Rule.MEMBER, 201)
async def create_group(call: Call) -> Json:
    """With the cluster's default rules."""
    body = (await GROUPS.body(call)).only("name", "stateful", *OWNER, *NOTES, shared=False)
    name, stateful = body.text("name"), given_flag(body, "stateful")
    group = await call.ask(groups.CreateSecurityGroup(name, owner_of(call, body), notes_of(body), stateful))
    return await GROUPS.answer(call, group.id)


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
    if (version := _VERSIONS.get(body.text("ethertype", "IPv4").lower())) is None:
        raise body.wrong("ethertype", "must be IPv4 or IPv6")
    given = body.values.get("protocol")
    protocol = "any" if given in (None, "") or given is False else str(given)
    rule = NewRule(
        Direction(body.choice("direction", ("ingress", "egress"))),
        protocol,
        remote_cidr=body.text("remote_ip_prefix", ""),
        remote_group=body.text("remote_group_id", ""),
        description=body.text("description", ""),
        ip_version=version,
        host_bits=True,
    )
    first, last = body.integer("port_range_min", ANY), body.integer("port_range_max", ANY)
    if is_icmp(protocol):
        return replace(rule, icmp_type=first, icmp_code=last)
    if first == last == ANY:
        return rule
    return replace(rule, ports=(body.integer("port_range_min"), body.integer("port_range_max")))


@rule_routes.delete("/{security_group_rule}", Rule.MEMBER, 204)
async def delete_rule(call: Call) -> None:
    """Answered when the hosts no longer allow it."""
    rule = await RULES.find(call)
    await call.ask(groups.RemoveRule(rule["security_group_id"], rule["project_id"], rule["id"]))
