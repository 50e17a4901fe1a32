"""EC2's security groups. A group belongs to its project and works on all its networks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final, NoReturn

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.catalog import VPCS
from ringstead.api.ec2.protocol import DONE, Actions
from ringstead.api.ec2.resources import LISTING, Ec2Resource, as_words, ec2_id, from_words, tag_set, wanted_tags
from scheduler.answers.networks import SecurityGroupDetails
from scheduler.networks.operations.notes import Notes
from scheduler.networks.rules import ALL_PORTS, NewRule, has_ports, is_icmp, meaning, new_rule, protocol_number
from scheduler.records.network.networks import Direction, RuleRecord
from scheduler.requests.security_groups import (
    AddRules,
    AnnotateRule,
    CreateSecurityGroup,
    DeleteSecurityGroup,
    ListSecurityGroups,
    RemoveRule,
)

_PROTOCOLS: Final = {"-1": "any", "all": "any", "0": "hopopt"}
_PERMISSIONS: Final = "GroupId GroupName IpPermissions IpProtocol FromPort ToPort CidrIp"
_DESCRIPTIONS: Final = "GroupId GroupName IpPermissions SecurityGroupRuleDescription"
_REMOTES: Final = ("CidrIpv4", "CidrIpv6", "ReferencedGroupId")
_ALL_EGRESS: Final = NewRule(Direction.EGRESS, "any", remote_cidr="0.0.0.0/0", host_bits=True)

Groups = list[tuple[SecurityGroupDetails, Json]]
actions = Actions()


async def _load(call: Call) -> Groups:
    found = await call.ask(ListSecurityGroups(call.project, default_of=call.project, with_servers=False))
    vpcs = sorted(await VPCS.load(call), key=lambda each: (not each[1]["isDefault"], each[0].project != call.project))
    return [(group, _view(group, [view["vpcId"] for _, view in vpcs])) for group in found]


def _view(group: SecurityGroupDetails, vpcs: list[str]) -> Json:
    """A group that was not made for one VPC passes the filter for each of `vpcs`.

    Clients expect a new group with a VPC to allow all egress, and Ansible waits for that without end. So such a group
    shows the first of `vpcs` only where that holds, and one that must show its VPC has at least a permission for nobody.
    """
    record, rules = group.record, [each.record for each in group.rules]
    own = [each for each in vpcs if each == ec2_id("vpc", record.network_id)]
    shown = {way: [_permission(rule, record.project) for rule in rules if rule.direction is way] for way in Direction}
    nobody = [{"ipProtocol": "-1", "ipRanges": [], "groups": []}] if own and not group.stateful else []
    return {
        "groupId": ec2_id("sg", record.id),
        "groupName": record.name,
        "groupDescription": record.description,
        "ownerId": record.project,
        "vpcId": next(iter(own or (vpcs if group.stateful else ())), None),
        "_vpcs": own or vpcs,
        "ipPermissions": shown[Direction.INGRESS],
        "ipPermissionsEgress": shown[Direction.EGRESS] or nobody,
        "tagSet": tag_set(from_words(record.tags)),
    }


def _traffic(rule: RuleRecord) -> Json:
    if rule.protocol == "any":
        return {"ipProtocol": "-1"}
    if rule.protocol == "icmp":
        name = "icmpv6" if rule.ip_version == 6 else "icmp"
        return {"ipProtocol": name, "fromPort": rule.icmp_type, "toPort": rule.icmp_code}
    first = 0 if rule.from_port_zero else rule.port_min
    if rule.protocol in ("tcp", "udp"):
        return {"ipProtocol": rule.protocol, "fromPort": first, "toPort": rule.port_max or ALL_PORTS[1]}
    ports = {"fromPort": first, "toPort": rule.port_max} if rule.port_min else {}
    return {"ipProtocol": str(protocol_number(rule)), **ports}


def _cidr_of(rule: RuleRecord, version: int) -> str | None:
    return rule.remote_cidr if rule.remote_cidr and rule.ip_version == version else None


def _permission(rule: RuleRecord, project: str) -> Json:
    note = {"description": rule.description or None}
    return {
        **_traffic(rule),
        "ipRanges": [{"cidrIp": rule.remote_cidr, **note}] if _cidr_of(rule, 4) else [],
        "ipv6Ranges": [{"cidrIpv6": rule.remote_cidr, **note}] if _cidr_of(rule, 6) else None,
        "groups": [{"groupId": ec2_id("sg", rule.remote_group_id), "userId": project, **note}]
        if rule.remote_group_id
        else [],
    }


def _rule_view(rule: RuleRecord, project: str) -> Json:
    return {
        "fromPort": -1,
        "toPort": -1,
        **_traffic(rule),
        "securityGroupRuleId": ec2_id("sgr", rule.id),
        "groupId": ec2_id("sg", rule.group_id),
        "groupOwnerId": project,
        "isEgress": rule.direction is Direction.EGRESS,
        "cidrIpv4": _cidr_of(rule, 4),
        "cidrIpv6": _cidr_of(rule, 6),
        "referencedGroupInfo": {"groupId": ec2_id("sg", rule.remote_group_id)} if rule.remote_group_id else None,
        "description": rule.description or None,
        "tagSet": tag_set(from_words(rule.tags)),
    }


def _rules_of(group: SecurityGroupDetails) -> list[tuple[RuleRecord, Json]]:
    return [(each.record, _rule_view(each.record, group.record.project)) for each in group.rules]


async def _load_rules(call: Call) -> list[tuple[RuleRecord, Json]]:
    return [rule for group, _ in await _load(call) for rule in _rules_of(group)]


_PERMISSION_FILTERS: Final = {
    "cidr": "ipRanges.cidrIp",
    "from-port": "fromPort",
    "group-id": "groups.groupId",
    "ipv6-cidr": "ipv6Ranges.cidrIpv6",
    "protocol": "ipProtocol",
    "to-port": "toPort",
}
_FILTERS: Final = {
    "description": "groupDescription",
    "group-id": "groupId",
    "group-name": "groupName",
    "owner-id": "ownerId",
    "vpc-id": "_vpcs",
    **{f"ip-permission.{name}": f"ipPermissions.{path}" for name, path in _PERMISSION_FILTERS.items()},
    **{f"egress.ip-permission.{name}": f"ipPermissionsEgress.{path}" for name, path in _PERMISSION_FILTERS.items()},
}
_RULE_FILTERS: Final = {"group-id": "groupId", "security-group-rule-id": "securityGroupRuleId"}
GROUPS: Final = Ec2Resource("InvalidGroup.NotFound", "groupId", _FILTERS, _load)
RULES: Final = Ec2Resource("InvalidSecurityGroupRuleId.NotFound", "securityGroupRuleId", _RULE_FILTERS, _load_rules)


@actions.add("DescribeSecurityGroups", Rule.READER, f"{LISTING} GroupId GroupName")
async def _describe(call: Call, given: Fields) -> Json:
    return await GROUPS.describe(call, given, "securityGroupInfo", GroupId="groupId", GroupName="groupName")


@actions.add("DescribeSecurityGroupRules", Rule.READER, f"{LISTING} SecurityGroupRuleId")
async def _describe_rules(call: Call, given: Fields) -> Json:
    return await RULES.describe(call, given, "securityGroupRuleSet", SecurityGroupRuleId=RULES.key)


@actions.add("CreateSecurityGroup", Rule.MEMBER, "GroupName GroupDescription VpcId TagSpecification")
async def _create(call: Call, given: Fields) -> Json:
    network = (await VPCS.find(call, given.text("VpcId")))[0].id if "VpcId" in given else ""
    notes = Notes(given.text("GroupDescription"), as_words(wanted_tags(given, "security-group")))
    record = await call.ask(CreateSecurityGroup(given.text("GroupName"), call.project, notes, network=network))
    return {"groupId": ec2_id("sg", record.id), "tagSet": tag_set(from_words(record.tags))}


@actions.add("DeleteSecurityGroup", Rule.MEMBER, "GroupId GroupName")
async def _delete(call: Call, given: Fields) -> Json:
    await call.ask(DeleteSecurityGroup(_named(await _load(call), given).record.id, call.project))
    return DONE


@actions.add("AuthorizeSecurityGroupIngress", Rule.MEMBER, f"{_PERMISSIONS} TagSpecification")
@actions.add("AuthorizeSecurityGroupEgress", Rule.MEMBER, f"{_PERMISSIONS} TagSpecification")
async def _authorize(call: Call, given: Fields) -> Json:
    groups, tags = await _load(call), as_words(wanted_tags(given, "security-group-rule"))
    wanted = tuple(replace(each, tags=tags) for each in _wanted_rules(groups, given))
    added = await call.ask(AddRules(_named(groups, given).record.id, call.project, wanted))
    return {**DONE, "securityGroupRuleSet": [_rule_view(rule, call.project) for rule in added]}


@actions.add("RevokeSecurityGroupIngress", Rule.MEMBER, f"{_PERMISSIONS} SecurityGroupRuleId")
@actions.add("RevokeSecurityGroupEgress", Rule.MEMBER, f"{_PERMISSIONS} SecurityGroupRuleId")
async def _revoke(call: Call, given: Fields) -> Json:
    """Terraform revokes the egress rule of every new group, and fails if there is none. With XCP-ng there never is."""
    groups = await _load(call)
    group = _named(groups, given)
    ids = {rule.id for rule in _with_ids(group, given.texts("SecurityGroupRuleId"))}
    if not ids or "IpPermissions" in given or "IpProtocol" in given:
        wanted = _wanted_rules(groups, given)
        if not group.stateful and not ids and wanted == (_ALL_EGRESS,) and not _meant_by(group, _ALL_EGRESS):
            unknown = _permission(new_rule("", "", _ALL_EGRESS), call.project)
            return {**DONE, "unknownIpPermissionSet": [unknown]}
        ids |= {rule.id for each in wanted for rule in _meant_by(group, each) or _no_such_rule()}
    for rule_id in sorted(ids):
        await call.ask(RemoveRule(group.record.id, call.project, rule_id))
    return DONE


@actions.add("UpdateSecurityGroupRuleDescriptionsIngress", Rule.MEMBER, _DESCRIPTIONS)
@actions.add("UpdateSecurityGroupRuleDescriptionsEgress", Rule.MEMBER, _DESCRIPTIONS)
async def _set_descriptions(call: Call, given: Fields) -> Json:
    groups = await _load(call)
    group, texts = _named(groups, given), {}
    for entry in given.parts("SecurityGroupRuleDescription"):
        [rule] = _with_ids(group, [entry.only("SecurityGroupRuleId", "Description").text("SecurityGroupRuleId")])
        texts[rule.id] = entry.text("Description", "")
    if not texts or "IpPermissions" in given:
        for wanted in _wanted_rules(groups, given):
            texts |= {rule.id: wanted.description for rule in _meant_by(group, wanted) or _no_such_rule()}
    for rule_id, text in texts.items():
        await call.ask(AnnotateRule(group.record.id, call.project, rule_id, Notes(text)))
    return DONE


@actions.add("ModifySecurityGroupRules", Rule.MEMBER, "GroupId SecurityGroupRule")
async def _modify_rules(call: Call, given: Fields) -> Json:
    """The rules keep their IDs, directions and tags."""
    groups = await _load(call)
    group, wanted = _named(groups, given), {}
    for entry in given.parts("SecurityGroupRule"):
        [old] = _with_ids(group, [entry.only("SecurityGroupRuleId", "SecurityGroupRule").text("SecurityGroupRuleId")])
        new = entry.part("SecurityGroupRule").only("IpProtocol", "FromPort", "ToPort", "Description", *_REMOTES)
        named = [name for name in _REMOTES if name in new]
        if len(named) != 1:
            raise entry.wrong("SecurityGroupRule", f"needs one of {', '.join(_REMOTES)}")
        rule = replace(_wanted_traffic(new, old.direction), description=new.text("Description", ""), tags=old.tags)
        if "ReferencedGroupId" in new:
            [(remote, _)] = GROUPS.chosen(groups, [new.text("ReferencedGroupId")])
            version = old.ip_version if old.remote_group_id else 0
            wanted[old.id] = replace(rule, remote_group=remote.record.id, ip_version=version)
        else:
            wanted[old.id] = replace(rule, remote_cidr=_cidr(new, named[0]))
    await call.ask(AddRules(group.record.id, call.project, (*wanted.values(),), removed=(*wanted,), in_place=True))
    return DONE


def _with_ids(group: SecurityGroupDetails, ids: Iterable[str]) -> list[RuleRecord]:
    return [rule for rule, _ in RULES.chosen(_rules_of(group), ids)]


def _meant_by(group: SecurityGroupDetails, wanted: NewRule) -> list[RuleRecord]:
    """EC2's rules for a group have no IP version, and the default group has one for each."""
    forms = [wanted, replace(wanted, ip_version=6)] if wanted.remote_group else [wanted]
    meant = {meaning(new_rule("", "", each, each.remote_group)) for each in forms}
    return [each.record for each in group.rules if meaning(each.record) in meant]


def _no_such_rule() -> NoReturn:
    raise ApiError(400, "the security group has no such rule; nothing was changed", "InvalidPermission.NotFound")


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
        remotes = [(each.only("CidrIp", "Description"), _cidr(each), "") for each in entry.parts("IpRanges")]
        remotes += [
            (each.only("CidrIpv6", "Description"), _cidr(each, "CidrIpv6"), "") for each in entry.parts("Ipv6Ranges")
        ]
        remotes += [(each, "", _source_group(groups, each)) for each in entry.parts("Groups")]
        if not remotes:
            raise entry.wrong("IpRanges", "or a source group is required")
        for each, cidr, group in remotes:
            rules.append(replace(rule, remote_cidr=cidr, remote_group=group, description=each.text("Description", "")))
    return tuple(rules)


def _source_group(groups: Groups, given: Fields) -> str:
    record = _named(groups, given).record
    given.only("GroupId", "GroupName", "Description", UserId=record.project)
    return record.id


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
    return replace(rule, ports=(first or 1, last), from_port_zero=first == 0)
