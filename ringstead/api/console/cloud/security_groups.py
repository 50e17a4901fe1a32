"""Security groups and their rules."""

from __future__ import annotations

import re
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.networks import TABS
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Button, Done, Field, Form, Link, Page, Refused, Table, url
from ringstead.api.console.frame.visit import Visit
from scheduler.networks.rules import NewRule, traffic_text
from scheduler.records.networks import Direction, RuleRecord
from scheduler.service import security_groups as groups

routes = Routes()

_PATH: Final = "/networks/security-groups"
_ACTIONS: Final = (f"{_PATH}/allow", f"{_PATH}/rename", f"{_PATH}/delete")
_DIRECTIONS: Final = {"ingress": "Incoming", "egress": "Outgoing"}
_SERVICES: Final = {"22": "SSH", "80": "HTTP", "443": "HTTPS", "53": "DNS", "3389": "RDP"}
_NAME: Final = Form([things.name_field()])


def _traffic(rule: RuleRecord) -> str:
    return traffic_text(rule).replace(rule.protocol, "All traffic" if rule.protocol == "any" else rule.protocol.upper())


@routes.page(_PATH, "Security groups", cloud("security-group.list"))
async def all_groups(visit: Visit) -> Page:
    table = Table(
        await visit.ask(groups.ListSecurityGroups(things.scope(visit))),
        {
            "Name": lambda one: things.link(one.record, f"{_PATH}/show"),
            **things.project_column(visit),
            "Rules": lambda one: len(one.rules),
            "Servers": lambda one: len(one.servers),
        },
        empty="No groups. They filter traffic on networks whose protection is security-groups.",
        key=lambda one: key_of(one.record),
        actions=_ACTIONS,
    )
    return Page("Networks", [table], buttons=things.list_buttons(visit, f"{_PATH}/create"), tabs=TABS)


@routes.page(f"{_PATH}/show", "Security group", cloud("security-group.show"))
async def show(visit: Visit) -> Page:
    group = await visit.ask(groups.ShowSecurityGroup(*things.shown(visit)))
    key = key_of(group.record)
    rules = Table(
        group.rules,
        {
            "Allows": lambda one: _traffic(one.record),
            "Direction": lambda one: _DIRECTIONS[one.record.direction.value],
            "Remote end": lambda one: (
                f"group {one.remote_group}" if one.remote_group else one.record.remote_cidr or "anywhere"
            ),
        },
        title="Rules",
        empty="This group allows nothing, not even outgoing traffic.",
        key=lambda one: {**key, "rule": one.record.id},
        actions=[f"{_PATH}/revoke"],
    )
    members = Table(
        group.servers,
        {"Name": lambda name: Link(name, "/servers/show", {**key, "name": name})},
        title="Servers",
        empty="No server is in this group. Add one on the server's page.",
        name="server-",
    )
    buttons = [Button(path, key, primary=path == _ACTIONS[0]) for path in _ACTIONS]
    return Page(group.record.name, [rules, members], buttons=buttons, crumbs=[Link("Security groups", _PATH)])


@routes.action(f"{_PATH}/create", "Create group", cloud("security-group.create"), form=_NAME)
async def create(visit: Visit) -> Done:
    group = await visit.ask(groups.CreateSecurityGroup(visit.text("new_name"), visit.project))
    return Done(f"Created group {group.name}", go=url(f"{_PATH}/show", key_of(group)))


@routes.action(f"{_PATH}/rename", "Rename", cloud("security-group.update"), form=_NAME)
async def rename(visit: Visit) -> Done:
    group = await visit.ask(groups.UpdateSecurityGroup(*target(visit), visit.text("new_name")))
    return Done(f"Renamed the group to {group.name}")


@routes.action(f"{_PATH}/delete", "Delete", cloud("security-group.delete"), danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    return Done(f"Deleted group {(await visit.ask(groups.DeleteSecurityGroup(*target(visit)))).name}", go=url(_PATH))


async def _rule_form(visit: Visit) -> Form:
    found = await visit.ask(groups.ListSecurityGroups(things.project_of(visit), with_servers=False))
    return Form(
        [
            select("direction", "Direction", _DIRECTIONS),
            select("protocol", "Protocol", {"tcp": "TCP", "udp": "UDP", "icmp": "ICMP", "any": "Any"}),
            Field("ports", "Ports", choices=_SERVICES, help="For TCP and UDP: such as 443, or 8000-8010."),
            Field("cidr", "Remote addresses", help="Such as 192.0.2.0/24. Empty means anywhere."),
            select(
                "group", "Or the servers of a group", {"": "No"} | {one.record.id: one.record.name for one in found}
            ),
        ]
    )


@routes.action(f"{_PATH}/allow", "Add rule", cloud("security-group.allow"), form=_rule_form, bulk=True)
async def allow(visit: Visit) -> Done:
    span = re.fullmatch(r"([0-9]{1,5})(?:\s*[-:]\s*([0-9]{1,5}))?", visit.text("ports", ""))
    if span is None and visit.text("ports", ""):
        raise Refused("Enter one port, or a range such as 8000-8010.", field="ports")
    ports = (int(span[1]), int(span[2] or span[1])) if span else None
    direction = things.member_of(visit, "direction", Direction)
    wanted = NewRule(direction, visit.text("protocol"), ports, visit.text("cidr", ""), visit.text("group", ""))
    return Done(f"Added the rule: {_traffic((await visit.ask(groups.AddRule(*target(visit), wanted))).record)}")


@routes.action(f"{_PATH}/revoke", "Remove rule", cloud("security-group.revoke"), danger=True, bulk=True)
async def revoke(visit: Visit) -> Done:
    rule = await visit.ask(groups.RemoveRule(*target(visit), visit.exact("rule")))
    return Done(f"Removed the rule: {_traffic(rule.record)}")
