"""The machines of a joined cluster: invite, drain, replace and remove them, by the rules of `ringstead node`.

Joining and adding a disk end in a command on that machine: they hand disks over to the service's user, which takes root.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from ringstead.api.console.cluster.drives import drive_blocks
from ringstead.api.console.cluster.ring_changes import approval_form, approve
from ringstead.api.console.cluster.ring_plans import NODES, RingChangePlan, plan_for, survey_of_nodes
from ringstead.api.console.cluster.survey import sentence
from ringstead.api.console.frame.routes import Menu, Routes
from ringstead.api.console.frame.view import (
    Badge,
    Block,
    Button,
    Code,
    Done,
    Facts,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Size,
    Table,
    Tone,
    url,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.errors import RingsteadError
from ringstead.health.loss import may_stop
from ringstead.health.machines import ASK_S_MAX
from ringstead.node.approval import Survey
from ringstead.node.creation import token_to
from ringstead.node.keys.invitations import check_may_invite
from ringstead.node.keys.removal import shut_out_replaced
from ringstead.node.planning import holders
from ringstead.node.record import Disk, Member
from ringstead.node.registry import Registry

routes = Routes()

_CHANGES: Final = ("/nodes/drain", "/nodes/refill", "/nodes/remove")
_ACTIONS: Final = ("/nodes/replace", *_CHANGES)
_TONES: Final[Mapping[str, Tone]] = {
    "in use": "good",
    "down": "bad",
    "fenced": "bad",
    "full": "warn",
    "drained": "plain",
}


def _state(found: Survey, member: Member) -> Badge:
    if member.number in found.maintenance:
        return Badge("maintenance" if member.number in found.reports else "down for maintenance", "warn")
    return Badge("up", "good") if member.number in found.reports else Badge("down", "bad")


def _offers(found: Survey, member: Member, disks: Sequence[Disk], path: str) -> bool:
    answering = [disk for disk in disks if found.devices.get(disk.id)]
    return {
        "/nodes/replace": member.number not in found.reports and not answering,
        "/nodes/drain": any(not disk.draining for disk in answering),
        "/nodes/refill": any(disk.draining for disk in disks),
    }.get(path, True)


def _newcomers(found: Survey) -> list[Notice]:
    waiting = any(disk.id not in found.devices for member in found.record.members for disk in member.disks)
    button = Button("/ring", label="See the plan", primary=True)
    if not waiting or found.record.rollout:
        return []
    return [Notice("New disks wait for approval", "busy", buttons=[button])]


@routes.page("/nodes", "Nodes", NODES, menu=Menu("Cluster", "server-stack", 15))
async def nodes(visit: Visit) -> Page:
    found = await survey_of_nodes(visit)
    reports, placed = found.reports, holders(found.rings)

    def disks(member: Member) -> tuple[Badge, ...]:
        states = [found.disk_state(disk, placed) for disk in member.disks]
        return tuple(Badge(f"{states.count(one)} {one}", _TONES.get(one, "busy")) for one in sorted(set(states)))

    table = Table(
        found.record.members,
        {
            "Node": lambda one: Link(one.name, "/nodes/show", {"node": one.name}),
            "State": lambda one: _state(found, one),
            "Address": lambda one: Code(one.place.address),
            "Zone": lambda one: one.place.zone_name,
            "Disks": disks,
            "Version": lambda one: reports[one.number].version if one.number in reports else "",
            "Controller": lambda one: "yes" if one.number in reports and reports[one.number].controller else "",
            "Host": found.host_state,
        },
        key=lambda one: {"node": one.name},
        actions=_ACTIONS,
        offers=lambda one, path: _offers(found, one, one.disks, path),
    )
    buttons = [Button("/nodes/add", primary=True)]
    return Page("Nodes", [*_newcomers(found), table], subtitle="The machines of the cluster.", buttons=buttons)


@routes.page("/nodes/show", "Node", NODES)
async def show(visit: Visit) -> Page:
    found = await survey_of_nodes(visit)
    member, placed = found.record.member(visit.exact("node")), holders(found.rings)
    key = {"node": member.name}
    table = Table(
        member.disks,
        {
            "Disk": lambda disk: disk.name,
            "State": lambda disk: Badge(state := found.disk_state(disk, placed), _TONES.get(state, "busy")),
            "Size": lambda disk: Size(disk.weight * 1e9),
        },
        title="Disks",
        key=lambda disk: {**key, "disk": disk.name},
        actions=_CHANGES,
        offers=lambda disk, path: _offers(found, member, [disk], path),
    )
    is_closed = member.number in found.maintenance
    commands = {
        "End maintenance" if is_closed else "Empty it for maintenance": Code(
            f"ringstead node maintenance {'off' if is_closed else 'on'}", copy=True
        ),
        "Add a disk": Code("ringstead node add-disk PATH", copy=True),
        "Replace a failed disk": Code("ringstead node replace-disk NAME PATH", copy=True),
    }
    drives = await drive_blocks(visit, member.place.address)
    return Page(
        member.name,
        [
            *await _stopping(visit, found, member),
            *_newcomers(found),
            table,
            *drives,
            Facts("On that machine", commands),
        ],
        subtitle=(_state(found, member), f"{member.place.address} in zone {member.place.zone_name}"),
        buttons=[Button(path, key) for path in _ACTIONS if _offers(found, member, member.disks, path)],
        crumbs=[Link("Nodes", "/nodes")],
    )


async def _stopping(visit: Visit, found: Survey, member: Member) -> list[Block]:
    if member.number not in found.reports:
        return []
    backend = visit.backend
    answer = await may_stop(backend.proxy, backend.store, [member.name], census_s_max=ASK_S_MAX)
    text = "It can be stopped for maintenance" if answer.may_stop else "Do not stop it now"
    details = [sentence(answer.reason), *(f"{line[0].upper()}{line[1:]}." for line in answer.details)]
    return [Notice(text, "good" if answer.may_stop else "warn", details)]


@routes.action("/nodes/add", "Add node", NODES)
@routes.action("/nodes/replace", "Replace", NODES)
async def invite(visit: Visit) -> Done:
    backend, found = visit.backend, await survey_of_nodes(visit)
    dead = found.record.member(visit.exact("node")) if visit.path == "/nodes/replace" else None
    if dead and not _offers(found, dead, dead.disks, visit.path):
        raise Refused(f"{dead} is running. Add the new machine, then move this one's data away.", 409)
    key_file = backend.proxy.cluster_key_file
    try:
        check_may_invite(key_file)
        if dead:
            await shut_out_replaced(key_file, dead)
    except RingsteadError as error:
        raise Refused(sentence(str(error)), 409) from error
    token = token_to(found.record.member(backend.proxy.node), key_file)
    await Registry(backend.store).change(
        lambda old: old.invite(token.secret, backend.clock(), dead.number if dead else 0)
    )
    zone = dead.place.zone_name if dead else "ZONE"
    command = f"ringstead node join {token.text()} --address ADDRESS --zone {zone} DISK..."
    advice = "Run this on the new machine within an hour. Then approve the plan here."
    return Done(
        f"Invited a replacement for {dead}" if dead else "Invited a node",
        show=[Notice(advice, details=[Code(command, copy=True)])],
    )


async def _plan(visit: Visit) -> tuple[RingChangePlan | None, list[str]]:
    """The plan for the action's node or disk; and the disks that it gives up as lost."""
    found = await survey_of_nodes(visit, removing=visit.path == "/nodes/remove")
    member, disk = found.record.member(visit.exact("node")), visit.exact("disk", "") or None
    chosen = member.disks_named(disk)
    if visit.path != "/nodes/remove":
        return await plan_for(visit, found, found.drained(member, chosen, undo=visit.path == "/nodes/refill")), []
    lost = [one.name for one in chosen if found.disk_state(one, set()) in ("down", "fenced")]
    if found.holds_data([one for one in chosen if one.name not in lost]):
        raise Refused(f"{disk or member} still holds data. Move the data away, and wait until it is drained.", 409)
    plan = await plan_for(visit, found, found.without(member, disk, dead=True))
    if plan and not disk and [number for number, one in found.reports.items() if one.controller] == [member.number]:
        plan = replace(plan, notes=[*plan.notes, f"Warning: {member} runs the only controller."])
    return plan, lost


async def _form(visit: Visit) -> Form:
    plan, lost = await _plan(visit)
    form = approval_form(visit, plan)
    dead = Field("dead", f"Give up {', '.join(lost)} as lost for good", "checkbox", required=True)
    return replace(form, fields=[dead, *form.fields]) if lost else form


@routes.action("/nodes/drain", "Move data away", NODES, form=_form)
@routes.action("/nodes/refill", "Use again", NODES, form=_form)
@routes.action("/nodes/remove", "Remove", NODES, form=_form, danger=True)
async def change(visit: Visit) -> Done:
    plan, lost = await _plan(visit)
    if lost and not visit.flag("dead"):
        raise Refused(f"{lost[0]} is down or fenced. Confirm that it is lost for good.", 409, field="dead")
    return Done(await approve(visit, plan), go=url("/ring" if plan and plan.moves.copies_data else "/nodes"))
