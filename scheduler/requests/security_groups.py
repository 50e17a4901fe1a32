"""Requests about security groups and their rules."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import InProject, Keys, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import OneRuleJson, OneSecurityGroupJson, SecurityGroupListJson
    from scheduler.answers.networks import RuleDetails, SecurityGroupDetails
    from scheduler.networks.operations import security_groups
    from scheduler.networks.operations.notes import Notes
    from scheduler.records.network.networks import RuleRecord, SecurityGroupRecord
    from scheduler.records.types import ServerRecord


class CreateSecurityGroup(InProject["SecurityGroupRecord"], action="security-group.create"):
    """A group that allows all egress if the cluster has only libvirt hosts, and else nothing.

    If `stateful` is given, it must be what `SecurityGroupDetails` would say.
    With `any_name`, the name may be long or repeat.
    """

    notes: Notes = deferred(lambda: Notes())
    stateful: bool | None = None
    any_name: bool = False
    id: str = field(default="", kw_only=True)
    network: str = field(default="", kw_only=True)
    """See `SecurityGroupRecord.network_id`."""


class UpdateSecurityGroup(InProject["SecurityGroupRecord"], action="security-group.update"):
    """Rename or describe a group. The default group keeps its name. With `any_name`, the name may be long or repeat."""

    new_name: str | None = None
    notes: Notes = deferred(lambda: Notes())
    any_name: bool = False


class ListSecurityGroups(
    Request["tuple[SecurityGroupDetails, ...]", "SecurityGroupListJson"], action="security-group.list"
):
    """All, or those of a project. The project `default_of` gets its default group now, if it has none yet.

    `id` asks for only that group, and `rule` for only the group that has the rule of this id.
    """

    project: str = ""
    default_of: str = ""
    with_servers: bool = True
    id: str = ""
    rule: str = ""
    keys: Keys = ()


class ShowSecurityGroup(Request["SecurityGroupDetails", "OneSecurityGroupJson"], action="security-group.show"):
    name: str
    project: str = ""


class DeleteSecurityGroup(InProject["SecurityGroupRecord"], action="security-group.delete"):
    """An unused one. `with_referring_rules` also deletes other groups' rules for its members, of whom there are none."""

    with_referring_rules: bool = False


class AddRule(InProject["RuleDetails", "OneRuleJson"], action="security-group.allow"):
    """Add a rule to a security group."""

    wanted: security_groups.NewRule
    id: str = field(default="", kw_only=True)


class AddRules(InProject["tuple[RuleRecord, ...]"], action="security-group.allow-several"):
    """Several rules: all or none. The rules with the ids in `removed` are revoked in the same step."""

    wanted: tuple[security_groups.NewRule, ...]
    ids: tuple[str, ...] = field(default=(), kw_only=True)
    removed: tuple[str, ...] = field(default=(), kw_only=True)
    in_place: bool = field(default=False, kw_only=True)
    """Each new rule takes the id of the removed rule at its position."""


class AnnotateRule(InProject["RuleRecord"], action="security-group.annotate-rule"):
    """Change the description or tags of a rule."""

    rule: str
    notes: Notes = deferred(lambda: Notes())


class RemoveRule(InProject["RuleDetails", "OneRuleJson"], action="security-group.revoke"):
    rule: str


class ChangeServerGroups(InProject["ServerRecord"], action="server.security-groups"):
    """Put a server into security groups, and take it out of others."""

    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
