"""Security groups and their rules."""

from __future__ import annotations

from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.networks import TABS
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.cloud.things import key_of, select, target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Button, Done, Field, Form, Link, Page, Table, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import port_range
from scheduler.answers.networks import RuleDetails
from scheduler.drivers.network_plan import ANY
from scheduler.networks.rules import EVERYWHERE, NewRule, traffic_text
from scheduler.records.network.networks import Direction, RuleRecord
from scheduler.requests import security_groups as groups

routes = Routes()

_PATH: Final = "/networks/security-groups"
_ACTIONS: Final = (f"{_PATH}/allow", f"{_PATH}/rename", f"{_PATH}/delete")
_DIRECTIONS: Final = {"ingress": "Incoming", "egress": "Outgoing"}
_SERVICES: Final = {"22": "SSH", "80": "HTTP", "443": "HTTPS", "53": "DNS", "3389": "RDP"}
_PROTOCOLS: Final = {"tcp": "TCP", "udp": "UDP", "icmp": "ICMP", "any": "Any"}
_OTHER_PROTOCOLS: Final = {"sctp": "SCTP", "gre": "GRE", "esp": "IPsec ESP", "ipip": "IP in IP", "vrrp": "VRRP"}
_VERSIONS: Final = {"": "Same as the remote addresses, or else IPv4", "4": "IPv4", "6": "IPv6"}
_NAME: Final = Form([things.name_field()])


def _traffic(rule: RuleRecord) -> str:
    text = traffic_text(rule).removeprefix("IPv6 ")
    return "All traffic" if rule.protocol == "any" else text.replace(rule.protocol, rule.protocol.upper(), 1)


def _remote_end(rule: RuleDetails) -> str:
    if rule.remote_group:
        return f"group {rule.remote_group}"
    return "anywhere" if rule.record.remote_cidr in ("", *EVERYWHERE.values()) else rule.record.remote_cidr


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
    blocks = await with_hint(visit, table, groups.ListSecurityGroups, "security groups")
    return Page("Networks", blocks, buttons=things.list_buttons(visit, f"{_PATH}/create"), tabs=TABS)


@routes.page(f"{_PATH}/show", "Security group", cloud("security-group.show"))
async def show(visit: Visit) -> Page:
    group = await visit.ask(groups.ShowSecurityGroup(*things.shown(visit)))
    key = key_of(group.record)
    rules = Table(
        group.rules,
        {
            "Allows": lambda one: _traffic(one.record),
            "Direction": lambda one: _DIRECTIONS[one.record.direction.value],
            "IP version": lambda one: f"IPv{one.record.ip_version}",
            "Remote end": _remote_end,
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
    subtitle = "Replies to an allowed connection always pass." if group.stateful else ""
    return Page(
        group.record.name, [rules, members], subtitle=subtitle, buttons=buttons, crumbs=[Link("Security groups", _PATH)]
    )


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
            select("protocol", "Protocol", _PROTOCOLS),
            Field(
                "ports",
                "Ports",
                choices=_SERVICES,
                help="For TCP and UDP: such as 443, or 30000-32767. Empty means all.",
            ),
            Field("cidr", "Remote addresses", help="Such as 192.0.2.0/24 or 2001:db8::/32. Empty means anywhere."),
            select(
                "group", "Or the servers of a group", {"": "No"} | {one.record.id: one.record.name for one in found}
            ),
            select("version", "IP version", _VERSIONS),
            Field("other", "Another protocol", choices=_OTHER_PROTOCOLS, help="Its name or number.", advanced=True),
            Field(
                "icmp_type", "ICMP type", "number", help="Empty means all. A ping is 8, or 128 in IPv6.", advanced=True
            ),
            Field("icmp_code", "ICMP code", "number", help="Empty means all.", advanced=True),
        ]
    )


@routes.action(f"{_PATH}/allow", "Add rule", cloud("security-group.allow"), form=_rule_form, bulk=True)
async def allow(visit: Visit) -> Done:
    wanted = NewRule(
        things.member_of(visit, "direction", Direction),
        visit.text("other", "") or visit.text("protocol"),
        port_range(visit, "ports"),
        visit.text("cidr", ""),
        visit.text("group", ""),
        ip_version=visit.integer("version", 0),
        icmp_type=visit.integer("icmp_type", ANY, most=255),
        icmp_code=visit.integer("icmp_code", ANY, most=255),
    )
    return Done(f"Added the rule: {_traffic((await visit.ask(groups.AddRule(*target(visit), wanted))).record)}")


@routes.action(f"{_PATH}/revoke", "Remove rule", cloud("security-group.revoke"), danger=True, bulk=True)
async def revoke(visit: Visit) -> Done:
    rule = await visit.ask(groups.RemoveRule(*target(visit), visit.exact("rule")))
    return Done(f"Removed the rule: {_traffic(rule.record)}")
