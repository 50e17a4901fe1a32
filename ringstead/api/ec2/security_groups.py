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
from scheduler.networks.operations.notes import Notes
from scheduler.networks.rules import ALL_PORTS, NewRule, has_ports, is_icmp, meaning, new_rule, protocol_number
from scheduler.records.networks import Direction, RuleRecord
from scheduler.requests.answers.networks import SecurityGroupDetails
from scheduler.requests.security_groups import (
    AddRules,
    CreateSecurityGroup,
    DeleteSecurityGroup,
    ListSecurityGroups,
    RemoveRule,
)

_PROTOCOLS: Final = {"-1": "any", "all": "any", "0": "hopopt"}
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
    if rule.protocol == "icmp":
        name = "icmpv6" if rule.ip_version == 6 else "icmp"
        return {"ipProtocol": name, "fromPort": rule.icmp_type, "toPort": rule.icmp_code}
    if rule.protocol in ("tcp", "udp"):
        return {"ipProtocol": rule.protocol, "fromPort": rule.port_min, "toPort": rule.port_max or ALL_PORTS[1]}
    ports = {"fromPort": rule.port_min, "toPort": rule.port_max} if rule.port_min else {}
    return {"ipProtocol": str(protocol_number(rule)), **ports}


def _cidr_of(rule: RuleRecord, version: int) -> str | None:
    return rule.remote_cidr if rule.remote_cidr and rule.ip_version == version else None


def _permission(rule: RuleRecord) -> Json:
    note = {"description": rule.description or None}
    return {
        **_traffic(rule),
        "ipRanges": [{"cidrIp": rule.remote_cidr, **note}] if _cidr_of(rule, 4) else [],
        "ipv6Ranges": [{"cidrIpv6": rule.remote_cidr, **note}] if _cidr_of(rule, 6) else None,
        "groups": [{"groupId": ec2_id("sg", rule.remote_group_id), **note}] if rule.remote_group_id else [],
    }


def _rule_view(rule: RuleRecord) -> Json:
    return {
        **_traffic(rule),
        "securityGroupRuleId": ec2_id("sgr", rule.id),
        "groupId": ec2_id("sg", rule.group_id),
        "isEgress": rule.direction is Direction.EGRESS,
        "cidrIpv4": _cidr_of(rule, 4),
        "cidrIpv6": _cidr_of(rule, 6),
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
    "ip-permission.ipv6-cidr": "ipPermissions.ipv6Ranges.cidrIpv6",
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
        for wanted in _wanted_rules(groups, given):
            # EC2's rules for a group have no IP version, and the default group has one for each.
            forms = [wanted, replace(wanted, ip_version=6)] if wanted.remote_group else [wanted]
            meant = {meaning(new_rule("", "", each, each.remote_group)) for each in forms}
            ids |= {rule.id for rule in rules if meaning(rule) in meant} or {""}
    if "" in ids:
        raise ApiError(400, "the security group has no such rule; none was revoked", "InvalidPermission.NotFound")
    for rule_id in sorted(ids):
        await call.ask(RemoveRule(group.record.id, call.project, rule_id))
    return DONE


def _named(groups: Groups, given: Fields) -> SecurityGroupDetails:
    name, key = ("GroupName", "groupName") if "GroupId" not in given and "GroupName" in given else ("GroupId", "")
    return GROUPS.chosen(groups, [given.text(name)], key)[0][0]


def _wanted_rules(groups: Groups, given: Fields) -> tuple[NewRule, ...]:
    direction = Direction.EGRESS if given.text("Action").endswith("Egress") else Direction.INGRESS
    rules = []
    if "IpProtocol" in given or "IpPermissions" not in given:
        rules.append(replace(_wanted_traffic(given, direction), remote_cidr=_cidr(given)))
    for entry in given.parts("IpPermissions"):
        entry.only("IpProtocol", "FromPort", "ToPort", "IpRanges", "Ipv6Ranges", "Groups")
        rule = _wanted_traffic(entry, direction)
        remotes = [(each, _cidr(each), "") for each in entry.parts("IpRanges")]
        remotes += [(each, _cidr(each, "CidrIpv6"), "") for each in entry.parts("Ipv6Ranges")]
        remotes += [(each, "", _named(groups, each).record.id) for each in entry.parts("Groups")]
        if not remotes:
            raise entry.wrong("IpRanges", "or a source group is required")
        for each, cidr, group in remotes:
            rules.append(replace(rule, remote_cidr=cidr, remote_group=group, description=each.text("Description", "")))
    return tuple(rules)


def _cidr(given: Fields, name: str = "CidrIp") -> str:
    """An empty one would mean anywhere."""
    if not given.text(name):
        raise given.wrong(name, "must not be empty")
    return given.text(name)


def _wanted_traffic(given: Fields, direction: Direction) -> NewRule:
    """EC2 ignores ports unless the protocol is tcp, udp or icmp. They are kept for sctp, which would else be wide open."""
    word = given.text("IpProtocol").lower()
    rule = NewRule(direction, _PROTOCOLS.get(word, word), host_bits=True)
    first, last = given.integer("FromPort", -1, minimum=-1), given.integer("ToPort", -1, minimum=-1)
    if is_icmp(rule.protocol):
        return replace(rule, icmp_type=first, icmp_code=last)
    if not has_ports(rule.protocol) or (first, last) in ((-1, -1), (0, ALL_PORTS[1])):
        return rule
    return replace(rule, ports=(first or 1, last))
