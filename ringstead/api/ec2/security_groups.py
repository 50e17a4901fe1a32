"""EC2's security groups. A group belongs to its project and works on all its networks."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.catalog import VPCS
from ringstead.api.ec2.protocol import DONE, Actions
from ringstead.api.ec2.resources import LISTING, Kind, as_words, ec2_id, from_words, tag_set, wanted_tags
from scheduler.lifecycle.networking.notes import Notes
from scheduler.lifecycle.networking.security_groups import NewRule
from scheduler.records.networks import Direction, RuleRecord
from scheduler.service.security_groups import (
    AddRules,
    CreateSecurityGroup,
    DeleteSecurityGroup,
    ListSecurityGroups,
    RemoveRule,
    SecurityGroupDetails,
)

_PROTOCOLS: Final = {"-1": "any", "all": "any", "1": "icmp", "6": "tcp", "17": "udp"}
_PERMISSIONS: Final = "GroupId GroupName IpPermissions IpProtocol FromPort ToPort CidrIp"

Groups = list[tuple[SecurityGroupDetails, Json]]
actions = Actions()


async def _load(call: Call) -> Groups:
    found = await call.ask(ListSecurityGroups(call.project, default_of=call.project, with_servers=False))
    return [(group, _view(group)) for group in found]


def _view(group: SecurityGroupDetails) -> Json:
    record, rules = group.record, [each.record for each in group.rules]
    return {
        "groupId": ec2_id("sg", record.id),
        "groupName": record.name,
        "groupDescription": record.description,
        "ownerId": record.project,
        "ipPermissions": [_permission(rule) for rule in rules if rule.direction is Direction.INGRESS],
        "ipPermissionsEgress": [_permission(rule) for rule in rules if rule.direction is Direction.EGRESS],
        "tagSet": tag_set(from_words(record.tags)),
    }


def _traffic(rule: RuleRecord) -> Json:
    if rule.protocol == "any":
        return {"ipProtocol": "-1"}
    return {"ipProtocol": rule.protocol, "fromPort": rule.port_min or -1, "toPort": rule.port_max or -1}


def _permission(rule: RuleRecord) -> Json:
    note = {"description": rule.description or None}
    return {
        **_traffic(rule),
        "ipRanges": [{"cidrIp": rule.remote_cidr, **note}] if rule.remote_cidr else [],
        "groups": [{"groupId": ec2_id("sg", rule.remote_group_id), **note}] if rule.remote_group_id else [],
    }


def _rule_view(rule: RuleRecord) -> Json:
    return {
        **_traffic(rule),
        "securityGroupRuleId": ec2_id("sgr", rule.id),
        "groupId": ec2_id("sg", rule.group_id),
        "isEgress": rule.direction is Direction.EGRESS,
        "cidrIpv4": rule.remote_cidr or None,
        "referencedGroupInfo": {"groupId": ec2_id("sg", rule.remote_group_id)} if rule.remote_group_id else None,
        "description": rule.description or None,
    }


async def _load_rules(call: Call) -> list[tuple[RuleRecord, Json]]:
    return [(rule.record, _rule_view(rule.record)) for group, _ in await _load(call) for rule in group.rules]


_FILTERS: Final = {
    "description": "groupDescription",
    "group-id": "groupId",
    "group-name": "groupName",
    "ip-permission.cidr": "ipPermissions.ipRanges.cidrIp",
    "ip-permission.from-port": "ipPermissions.fromPort",
    "ip-permission.protocol": "ipPermissions.ipProtocol",
    "ip-permission.to-port": "ipPermissions.toPort",
}
GROUPS: Final = Kind("InvalidGroup.NotFound", "groupId", _FILTERS, _load)
RULES: Final = Kind("InvalidSecurityGroupRuleId.NotFound", "securityGroupRuleId", {"group-id": "groupId"}, _load_rules)


@actions.add("DescribeSecurityGroups", Rule.READER, f"{LISTING} GroupId GroupName")
async def _describe(call: Call, given: Fields) -> Json:
    return await GROUPS.describe(call, given, "securityGroupInfo", GroupId="groupId", GroupName="groupName")


@actions.add("DescribeSecurityGroupRules", Rule.READER, f"{LISTING} SecurityGroupRuleId")
async def _describe_rules(call: Call, given: Fields) -> Json:
    return await RULES.describe(call, given, "securityGroupRuleSet", SecurityGroupRuleId=RULES.key)


@actions.add("CreateSecurityGroup", Rule.MEMBER, "GroupName GroupDescription VpcId TagSpecification")
async def _create(call: Call, given: Fields) -> Json:
    if "VpcId" in given:
        await VPCS.find(call, given.text("VpcId"))
    notes = Notes(given.text("GroupDescription"), as_words(wanted_tags(given, "security-group")))
    record = await call.ask(CreateSecurityGroup(given.text("GroupName"), call.project, notes))
    return {"groupId": ec2_id("sg", record.id), "tagSet": tag_set(from_words(record.tags))}


@actions.add("DeleteSecurityGroup", Rule.MEMBER, "GroupId GroupName")
async def _delete(call: Call, given: Fields) -> Json:
    await call.ask(DeleteSecurityGroup(_named(await _load(call), given).record.id, call.project))
    return DONE


@actions.add("AuthorizeSecurityGroupIngress", Rule.MEMBER, _PERMISSIONS)
@actions.add("AuthorizeSecurityGroupEgress", Rule.MEMBER, _PERMISSIONS)
async def _authorize(call: Call, given: Fields) -> Json:
    groups = await _load(call)
    added = await call.ask(AddRules(_named(groups, given).record.id, call.project, _wanted_rules(groups, given)))
    return {**DONE, "securityGroupRuleSet": [_rule_view(rule) for rule in added]}


@actions.add("RevokeSecurityGroupIngress", Rule.MEMBER, f"{_PERMISSIONS} SecurityGroupRuleId")
@actions.add("RevokeSecurityGroupEgress", Rule.MEMBER, f"{_PERMISSIONS} SecurityGroupRuleId")
async def _revoke(call: Call, given: Fields) -> Json:
    groups = await _load(call)
    group = _named(groups, given)
    rules = [each.record for each in group.rules]
    by_id = RULES.chosen([(rule, _rule_view(rule)) for rule in rules], given.texts("SecurityGroupRuleId"))
    ids = {rule.id for rule, _ in by_id}
    if not ids or "IpPermissions" in given or "IpProtocol" in given:
        present = {_as_wanted(rule): rule.id for rule in rules}
        ids |= {present.get(replace(rule, description=""), "") for rule in _wanted_rules(groups, given)}
    if "" in ids:
        raise ApiError(400, "the security group has no such rule; none was revoked", "InvalidPermission.NotFound")
    for rule_id in sorted(ids):
        await call.ask(RemoveRule(group.record.id, call.project, rule_id))
    return DONE


def _named(groups: Groups, given: Fields) -> SecurityGroupDetails:
    name, key = ("GroupName", "groupName") if "GroupId" not in given and "GroupName" in given else ("GroupId", "")
    return GROUPS.chosen(groups, [given.text(name)], key)[0][0]


def _as_wanted(rule: RuleRecord) -> NewRule:
    ports = (rule.port_min, rule.port_max) if rule.port_min else None
    return NewRule(rule.direction, rule.protocol, ports, rule.remote_cidr, rule.remote_group_id)


def _wanted_rules(groups: Groups, given: Fields) -> tuple[NewRule, ...]:
    direction = Direction.EGRESS if given.text("Action").endswith("Egress") else Direction.INGRESS
    rules = []
    if "IpProtocol" in given or "IpPermissions" not in given:
        rules.append(replace(_wanted_traffic(given, direction), remote_cidr=_cidr(given)))
    for entry in given.parts("IpPermissions"):
        rule = _wanted_traffic(entry.only("IpProtocol", "FromPort", "ToPort", "IpRanges", "Groups"), direction)
        remotes = [(each, _cidr(each), "") for each in entry.parts("IpRanges")]
        remotes += [(each, "", _named(groups, each).record.id) for each in entry.parts("Groups")]
        if not remotes:
            raise entry.wrong("IpRanges", "or a source group is required")
        for each, cidr, group in remotes:
            rules.append(replace(rule, remote_cidr=cidr, remote_group=group, description=each.text("Description", "")))
    return tuple(rules)


def _cidr(given: Fields) -> str:
    """An empty one would mean anywhere."""
    if not given.text("CidrIp"):
        raise given.wrong("CidrIp", "must not be empty")
    return given.text("CidrIp")


def _wanted_traffic(given: Fields, direction: Direction) -> NewRule:
    word = given.text("IpProtocol").lower()
    protocol = _PROTOCOLS.get(word, word)
    ports = (given.integer("FromPort", -1, minimum=-1), given.integer("ToPort", -1, minimum=-1))
    return NewRule(direction, protocol, None if protocol == "any" or ports == (-1, -1) else ports)
