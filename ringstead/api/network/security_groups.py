"""Security groups and their rules. For ICMP, Neutron puts the type and the code in the fields of the port range."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.network.collection import (
    BY_NAME,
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
from scheduler.answers.neutron import OWNER, group_view, owned_by, rule_view
from scheduler.drivers.network_plan import ANY
from scheduler.errors import ServiceError
from scheduler.networks.errors import Unenforceable
from scheduler.networks.ports import DEFAULT_GROUP
from scheduler.networks.rules import NewRule, is_icmp
from scheduler.records.network.networks import Direction
from scheduler.records.store import NameTaken
from scheduler.requests import security_groups as groups
from scheduler.requests.network_batches import AddRulesToGroups, CreateSecurityGroups

_VERSIONS: Final = {"ipv4": 4, "ipv6": 6}


async def _read_groups(call: Call, wanted: Wanted) -> list[Json]:
    # Every project has a group of this name, and an administrator who names no project means their own.
    own = call.query.text("name", "") == DEFAULT_GROUP and not any(name in call.query for name in (*OWNER, "id"))
    return await _groups(call, wanted._replace(project=call.project) if own else wanted)


async def _read_rules(call: Call, wanted: Wanted) -> list[Json]:
    keys = tuple(({"id": "rule", "group_id": "id"}[field], value) for field, value in wanted.keys)
    found = await _groups(call, Wanted(wanted.project, keys=keys), rule=wanted.id)
    return [rule for group in found for rule in group["security_group_rules"]]


async def _groups(call: Call, wanted: Wanted, rule: str = "") -> list[Json]:
    default_of = "" if wanted.id or rule else call.project
    request = groups.ListSecurityGroups(wanted.project, default_of, False, wanted.id, rule, wanted.keys)
    return [group_view(each) for each in await call.ask(request)]


GROUPS: Final = Collection("security_group", "SecurityGroup", _read_groups, groups.UpdateSecurityGroup, keys=BY_NAME)
RULES: Final = Collection(
    "security_group_rule", "SecurityGroupRule", _read_rules, keys={"security_group_id": "group_id"}
)
routes, rule_routes = GROUPS.routes(), RULES.routes()


@routes.post("", Rule.MEMBER, 201)
async def create_group(call: Call) -> Json:
    """Create one group, or several: all or none. Each has the cluster's default rules."""
    parts, is_bulk = await GROUPS.bodies(call)
    requests = tuple(_new_group(call, each) for each in parts)
    if not is_bulk:
        return await GROUPS.answer(call, (await call.ask(requests[0])).id)
    made = await call.ask(CreateSecurityGroups(requests[0].project, requests))
    return await GROUPS.answers(call, [each.id for each in made])


def _new_group(call: Call, body: Fields) -> groups.CreateSecurityGroup:
    body.only("name", "stateful", *OWNER, *NOTES, shared=False)
    name, stateful = body.text("name", ""), given_flag(body, "stateful")
    if name == DEFAULT_GROUP:
        raise ApiError(409, "every project has its default security group already", "SecurityGroupDefaultAlreadyExists")
    return groups.CreateSecurityGroup(name, owner_of(call, body), notes_of(body), stateful, any_name=True)


@routes.put("/{security_group}", Rule.MEMBER)
async def update_group(call: Call) -> Json:
    """Change a group's name and description."""
    item, body = await GROUPS.change(call, "name")
    await call.ask(
        groups.UpdateSecurityGroup(*key_of(item), given_text(body, "name"), update_notes(call, body), any_name=True)
    )
    return await GROUPS.answer(call)


@routes.delete("/{security_group}", Rule.MEMBER, 204)
async def delete_group(call: Call) -> None:
    """An unused one, with the rules of other groups that refer to it."""
    await call.ask(groups.DeleteSecurityGroup(*key_of(await GROUPS.find(call)), with_referring_rules=True))


@rule_routes.post("", Rule.MEMBER, 201)
async def create_rules(call: Call) -> Json:
    """Create one rule, or several: all or none. Answered when the hosts enforce them."""
    parts, bulk = await RULES.bodies(call)
    group_ids = [each.text("security_group_id") for each in parts]
    projects = {key: (await GROUPS.find(call, key))["project_id"] for key in dict.fromkeys(group_ids)}
    wanted = [(key, _new_rule(each, projects[key])) for key, each in zip(group_ids, parts, strict=True)]
    requests = tuple(
        groups.AddRules(key, project, tuple(rule for of, rule in wanted if of == key))
        for key, project in projects.items()
    )
    try:
        added = await call.ask(requests[0] if len(requests) == 1 else AddRulesToGroups(requests[0].project, requests))
    except ServiceError as error:
        # Clients take a 409 to mean that the rule exists, and go on.
        if isinstance(error.__cause__, Unenforceable):
            raise ApiError(400, str(error)) from error
        if isinstance(error.__cause__, NameTaken):
            raise ApiError(409, str(error), "SecurityGroupRuleExists") from error
        raise
    by_group = {key: iter([each for each in added if each.group_id == key]) for key in projects}
    rules = [rule_view(next(by_group[key]), projects[key]) for key in group_ids]
    return {"security_group_rules": rules} if bulk else {"security_group_rule": rules[0]}


def _new_rule(body: Fields, project: str) -> NewRule:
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
    if is_icmp(protocol):
        kind, code = _bounds(body, "ICMP type", "ICMP code", 255)
        if kind == ANY != code:
            raise ApiError(
                400, "ICMP type (port-range-min) is missing, and a code needs its type", "SecurityGroupMissingIcmpType"
            )
        return replace(rule, icmp_type=kind, icmp_code=code)
    first, last = _bounds(body, "port", "port", 65535)
    if first == last == ANY:
        return rule
    if not 0 <= first <= last:
        missing = "port_range_min" if first == ANY else "port_range_max"
        why = f"{missing} is required" if ANY in (first, last) else f"{first}-{last} is not a range"
        raise ApiError(400, f"port_range_min must be <= port_range_max: {why}", "SecurityGroupInvalidPortRange")
    return replace(rule, ports=(first, last))


def _bounds(body: Fields, first_noun: str, last_noun: str, maximum: int) -> tuple[int, int]:
    """The two fields of the port range; ANY for one that is absent. Clients look for Neutron's words in a refusal."""

    def bound(name: str, noun: str) -> int:
        try:
            return body.integer(name, ANY, maximum=maximum)
        except ApiError as error:
            kind = "SecurityGroupInvalidPortValue" if noun == "port" else "SecurityGroupInvalidIcmpValue"
            raise ApiError(400, f"Invalid value for {noun} {short(str(body.values[name]))}: {error}", kind) from None

    return bound("port_range_min", first_noun), bound("port_range_max", last_noun)


@rule_routes.delete("/{security_group_rule}", Rule.MEMBER, 204)
async def delete_rule(call: Call) -> None:
    """Answered when the hosts no longer allow it."""
    rule = await RULES.find(call)
    await call.ask(groups.RemoveRule(rule["security_group_id"], rule["project_id"], rule["id"]))
