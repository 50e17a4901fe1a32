"""The plan's security groups."""

from __future__ import annotations

from collections.abc import Iterable

from scheduler.drivers.network_plan import Group
from scheduler.networks.plan.records import PlanRecords, PlanSettings
from scheduler.networks.plan.refusals import Refusals
from scheduler.networks.protection import plan_rule
from scheduler.records.network.networks import RuleRecord


def group_parts(records: PlanRecords, site: PlanSettings, refusals: Refusals) -> Iterable[Group]:
    """The groups that ports are in."""
    used, rules = records.layout.groups, records.layout.rules
    return refusals.each("", "security group", used.values(), lambda g: group_part(g.id, rules.get(g.id, ()), refusals))


def group_part(group_id: str, rules: Iterable[RuleRecord], refusals: Refusals) -> Group:
    """Build a security group of the plan.

    It depends on nothing but its rules, so a change of rules needs no other record.
    """
    return Group(group_id, refusals.each(group_id, "rule", sorted(rules, key=lambda rule: rule.id), plan_rule))
