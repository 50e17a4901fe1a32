"""Security groups and their rules.

Problem: a group's rules come from its own list, from separate resources and from outside. And XCP-ng judges them as a
whole, so it may refuse every order of adding and removing.

Idea: one request makes the whole change. A rule's id tells where it came from: that of a listed rule follows from the
group and the rule, and that of a separate resource ends in a checksum. Any other rule is reported as drift, and stays.
"""

from __future__ import annotations

import zlib
from collections.abc import Hashable
from dataclasses import replace
from typing import Any, Final

from scheduler.answers.networks import SecurityGroupDetails
from scheduler.answers.neutron import group_view, rule_view
from scheduler.drivers.network_plan import ANY
from scheduler.errors import RequestError
from scheduler.networks.flows import check_enforceable
from scheduler.networks.operations.notes import check_text
from scheduler.networks.operations.security_groups import RULES_MAX
from scheduler.networks.ports import DEFAULT_GROUP
from scheduler.networks.rules import NewRule, default_rules, is_icmp, meaning, new_rule, traffic_text
from scheduler.records.network.networks import Direction, RuleRecord
from scheduler.requests import security_groups as requests
from scheduler.stacks.hot.schema import BadProperty, Property, Values
from scheduler.stacks.resource_type import Cloud, Demand, Outcome, Preview, Resource, Step
from scheduler.stacks.types.lookups import or_none
from scheduler.stacks.types.network.base import (
    DESCRIPTION,
    NAME,
    NetworkType,
    at_property,
    first,
    is_decided,
    notes_of,
    offer_of,
    one_line,
    updatable,
)

BATCH_RULES: Final = 250
"""The ids that one request may choose."""
GROUP: Final = Property("string", "A security group.", refers_to="neutron.security_group")
_TRAFFIC: Final = {
    "description": Property("string", "What it is for."),
    "direction": Property("string", "Who opens the connection.", default="ingress", allowed=("ingress", "egress")),
    "ethertype": Property("string", "The IP version.", default="IPv4", allowed=("IPv4", "IPv6")),
    "protocol": Property("string", "A name, a number or `any`."),
    "port_range_min": Property("integer", "The first port, or the ICMP type.", minimum=0, maximum=65535),
    "port_range_max": Property("integer", "The last port, or the ICMP code.", minimum=0, maximum=65535),
    "remote_ip_prefix": Property("string", "The CIDR of the remote end."),
}
_MODE: Final = Property(
    "string", "`remote_group_id` without a group means this group.", allowed=("remote_ip_prefix", "remote_group_id")
)
_RULE: Final = Property("map", fields={**_TRAFFIC, "remote_mode": _MODE, "remote_group_id": GROUP})


def _rule(values: Values, remote_group: object) -> NewRule:
    """Translate a rule's properties into a `NewRule` with this remote group. Raises RequestError."""
    rule = NewRule(
        Direction(values["direction"]),
        values["protocol"] or "any",
        remote_cidr=values["remote_ip_prefix"] or "",
        remote_group=str(remote_group or ""),
        description=check_text("description", one_line(values["description"] or "")),
        ip_version=int(values["ethertype"][-1]),
        host_bits=True,
    )
    low = ANY if values["port_range_min"] is None else values["port_range_min"]
    high = ANY if values["port_range_max"] is None else values["port_range_max"]
    if is_icmp(rule.protocol):
        return replace(rule, icmp_type=low, icmp_code=high)
    if (low == ANY) != (high == ANY):
        raise RequestError("give both port_range_min and port_range_max, or neither")
    if (low, high) in ((ANY, ANY), (0, 65535)):
        return rule
    return replace(rule, ports=(max(low, 1), high))


def _listed_rule(values: Values, group_id: str) -> NewRule:
    """Translate an item of a group's `rules` into a `NewRule`. `group_id` is the group's own id.

    Heat ignores a remote group that comes without its mode, and so opens the port to everybody. Here the group counts.
    """
    if values["remote_mode"] == "remote_group_id":
        return replace(_rule(values, values["remote_group_id"] or group_id), remote_cidr="")
    return _rule(values, values["remote_group_id"])


def _record(rule: NewRule) -> RuleRecord:
    """Check a rule, and return the record that it would have, without ids. Raises RequestError."""
    return new_rule("", "", rule, rule.remote_group)


def _wanted_rules(listed: Any, group_id: str, *, stateful: bool) -> dict[Hashable, NewRule]:
    """Return the rules that a group's property `rules` asks for, keyed by their meaning.

    Those that a plan does not know yet are left out. A stateful group allows all egress unless a rule is about it.
    """
    items = listed if isinstance(listed, list) else []
    rules = [_listed_rule(each, group_id) for each in items if is_decided(_RULE, each)]
    if stateful and all(each.direction is Direction.INGRESS for each in rules):
        rules += default_rules()
    return {meaning(_record(each)): each for each in rules}


def _listed_id(group: Resource, rule: RuleRecord) -> str:
    """Return the id that a rule has if it comes from the group's own list. It follows from the group and the rule."""
    ends = f"{rule.direction.value} {rule.remote_cidr or rule.remote_group_id}"
    return group.part_id(f"{ends} {traffic_text(rule)}: {rule.description}")


def _separate_id(resource_id: str) -> str:
    """Return the id of the rule of a SecurityGroupRule: the resource's id, with a checksum as its last eight digits."""
    return f"{resource_id[:-8]}{zlib.crc32(resource_id[:-8].encode()):08x}"


def _text(rule: RuleRecord) -> str:
    """Describe a rule for a message: its traffic, and where that comes from or goes to."""
    way = "from" if rule.direction is Direction.INGRESS else "to"
    return f"{traffic_text(rule)} {way} {rule.remote_cidr or rule.remote_group_id}"


async def _group(cloud: Cloud, group_id: str) -> SecurityGroupDetails | None:
    """Return the security group with this id and its rules, or None if it is gone."""
    return await first(cloud, requests.ListSecurityGroups(cloud.project, with_servers=False, id=group_id))


def planned_rules(preview: Preview, group: object) -> list[RuleRecord]:
    """Return the listed rules of a group that the plan creates, as they would be on XCP-ng. Empty for any other group."""
    _, properties = preview.planned(group) or (None, {})
    wanted = _wanted_rules(properties.get("rules"), str(group), stateful=False)
    return [_record(each) for each in wanted.values()]


class SecurityGroup(NetworkType):
    """A security group. Its rules change in one step. A rule that was added outside is reported, and stays."""

    name = "OS::Neutron::SecurityGroup"
    properties = {
        "name": NAME,
        "description": DESCRIPTION,
        "rules": updatable("list", "The traffic that it allows.", default=[], items=_RULE),
        "stateful": Property("boolean", "Must be true with only libvirt hosts, and else false."),
    }
    volatile = ("security_group_rules",)

    def check(self, settings: Values) -> None:
        """Check that the group is not called `default`, and that its rules are valid and not too many."""
        if settings["name"] == DEFAULT_GROUP:
            raise BadProperty("every project has its default security group already; choose another name", "name")
        if len(settings["rules"]) > RULES_MAX:
            raise BadProperty(f"a security group has at most {RULES_MAX} rules", "rules")
        for index, each in enumerate(settings["rules"]):
            with at_property("rules", index):
                _record(_listed_rule(each, "itself"))

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check that the hosts can enforce the group, and count it and its added rules toward their quotas."""
        offer = await offer_of(preview)
        stateful = offer.is_libvirt_only
        if properties["stateful"] is (not stateful):
            kind = "stateful" if stateful else "not stateful"
            raise BadProperty(f"this cloud's groups are {kind}; leave it out", "stateful")
        with at_property("rules"):
            wanted = _wanted_rules(properties["rules"], "itself", stateful=stateful)
            if not offer.has_libvirt:
                check_enforceable(map(_record, wanted.values()))
        before = _wanted_rules(old.properties["rules"], "itself", stateful=stateful) if old else {}
        return Demand({"security_groups": int(not old), "rules": max(0, len(wanted) - len(before))})

    async def read(self, resource: Resource) -> Values | None:
        """Return the group's attributes with its rules, or None if it is gone."""
        found = await _group(resource, resource.id)
        return group_view(found) if found else None

    async def make(self, step: Step, settings: Values) -> None:
        """Create the group, and give it the listed rules in place of its default ones."""
        wanted = settings["name"], step.project, notes_of(settings), settings["stateful"]
        await step.ask(requests.CreateSecurityGroup(*wanted, any_name=True, id=step.id))
        await self._set_rules(step, settings["rules"], is_new=True)

    async def change(self, step: Step, settings: Values, changes: Values) -> None:
        """Send the changed name and description, and set the rules if they change."""
        await step.ask(requests.UpdateSecurityGroup(step.id, step.project, changes["name"], notes_of(changes), True))
        if "rules" in changes:
            await self._set_rules(step, settings["rules"], is_new=False)

    async def _set_rules(self, step: Step, listed: list[Values], *, is_new: bool) -> None:
        """Add the listed rules that the group lacks, and remove those that have left the list.

        A new group's default rules, and equal rules from elsewhere, are replaced by the group's own. Other rules stay.
        """
        group = await _group(step, step.id)
        if group is None:
            return
        wanted = _wanted_rules(listed, step.id, stateful=group.stateful)
        by_id = {_listed_id(step, _record(each)): each for each in wanted.values()}
        present = {each.record.id: each.record for each in group.rules}
        missing = tuple(key for key in by_id if key not in present)

        def is_own(rule: RuleRecord) -> bool:
            """Whether a rule came from the group's list, equals a listed one, or is a default of a new group."""
            return is_new or rule.id == _listed_id(step, rule) or meaning(rule) in wanted

        removed = tuple(key for key, each in present.items() if is_own(each) and key not in by_id)
        while missing or removed:
            ids = missing[:BATCH_RULES]
            rules = tuple(by_id[key] for key in ids)
            await step.ask(requests.AddRules(step.id, step.project, rules, ids=ids, removed=removed))
            missing = missing[BATCH_RULES:]
            removed = ()

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the group and its differences, with the rules that are missing or were added outside. None if it is gone."""
        outcome = await super().observe(resource, last)
        group = await _group(resource, resource.id)
        if outcome is None or group is None:
            return None
        settings = await self.settings(resource, resource.properties)
        wanted = _wanted_rules(settings["rules"], resource.id, stateful=group.stateful)
        present = {meaning(each.record): each.record for each in group.rules}
        drift = [f"{_text(_record(each))} is missing" for key, each in wanted.items() if key not in present]
        for key, each in present.items():
            is_separate_resource = each.id == _separate_id(each.id)
            if key not in wanted and not is_separate_resource:
                drift.append(f"{_text(each)} is not in the template: revoke it, or add it there")
        if not drift:
            return outcome
        return replace(outcome, differences={**outcome.differences, "rules": "; ".join(drift)})

    async def delete(self, step: Step) -> None:
        await or_none(step.ask(requests.DeleteSecurityGroup(step.id, step.project)))


class SecurityGroupRule(NetworkType):
    """One rule of a security group. With it, two groups can refer to each other."""

    name = "OS::Neutron::SecurityGroupRule"
    is_link = True
    properties = {
        "security_group": replace(GROUP, required=True),
        **_TRAFFIC,
        "protocol": replace(_TRAFFIC["protocol"], default="tcp"),
        "remote_group": GROUP,
    }
    quotas = ("rules",)

    def check(self, settings: Values) -> None:
        """Check that the rule's protocol, ports and remote end are valid."""
        _record(_rule(settings, settings["remote_group"]))

    async def check_with_cloud(self, preview: Preview, settings: Values, old: Resource | None) -> None:
        """In a cloud without libvirt hosts, check that XCP-ng can enforce the rule together with its group's others."""
        offer = await offer_of(preview)
        if offer.has_libvirt:
            return
        group = settings["security_group"]
        found = await _group(preview, group) if isinstance(group, str) else None
        # Narrower rules may be about to go, but a wide one can make this one redundant.
        wide = [each.record for each in found.rules if not each.record.port_min] if found else []
        planned = planned_rules(preview, group)
        rule = _rule(settings, settings["remote_group"])
        check_enforceable([*wide, *planned, _record(rule)])

    async def read(self, resource: Resource) -> Values | None:
        """Return the rule's attributes, or None if no group has it."""
        for rule_id in (_separate_id(resource.id), resource.id):  # the second is that of an external rule
            request = requests.ListSecurityGroups(resource.project, with_servers=False, rule=rule_id)
            group = await first(resource, request)
            for each in group.rules if group else ():
                if each.record.id == rule_id:
                    return rule_view(each.record, resource.project)
        return None

    async def make(self, step: Step, settings: Values) -> None:
        """Add the rule to its group, under an id that marks it as a separate resource."""
        rule = _rule(settings, settings["remote_group"])
        await step.ask(requests.AddRule(settings["security_group"], step.project, rule, id=_separate_id(step.id)))

    def conflicts_with(self, found: Values, successor: Values) -> bool:
        """Whether the replacement allows the same traffic in the same group."""
        own = _rule(found, found["remote_group_id"])
        other = _rule(successor, successor["remote_group"])
        is_beside = found["security_group_id"] == successor["security_group"]
        return bool(is_beside) and meaning(_record(own)) == meaning(_record(other))

    async def delete(self, step: Step) -> None:
        if found := await self.read(step):
            await or_none(step.ask(requests.RemoveRule(found["security_group_id"], step.project, found["id"])))


TYPES: Final = (SecurityGroup(), SecurityGroupRule())
