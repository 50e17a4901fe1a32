"""Security groups in the form of nova-network, which knew ingress rules only."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ringstead.api.compute.proxies import LAST
from ringstead.api.compute.servers import find_server
from ringstead.api.compute.versions import PREFIX
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import listed_project, searched_project
from ringstead.api.core.errors import ApiError, conflict_is_400
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import page
from ringstead.api.core.routes import Routes, Rule
from scheduler.answers.networks import RuleDetails, SecurityGroupDetails
from scheduler.drivers.network_plan import ANY
from scheduler.networks.operations.notes import Notes
from scheduler.networks.ports import DEFAULT_GROUP
from scheduler.networks.rules import NewRule
from scheduler.pools.links import UUID
from scheduler.records.network.networks import Direction
from scheduler.requests import security_groups as groups
from scheduler.requests.ports import ListPorts
from scheduler.transactions.display_names import displayed

_ALL_PORTS: Final = (1, 65535)

routes = Routes(PREFIX, until=LAST)
server_routes = Routes(PREFIX)


def _rule(rule: RuleDetails, project: str) -> Json:
    record = rule.record
    first: int | None
    last: int | None
    if record.protocol == "any":
        first, last = None, None
    elif record.protocol in ("tcp", "udp") or record.port_min:
        first, last = (record.port_min, record.port_max) if record.port_min else _ALL_PORTS
    else:
        first, last = record.icmp_type, record.icmp_code
    anywhere = "::/0" if record.ip_version == 6 else "0.0.0.0/0"
    return {
        "id": record.id,
        "parent_group_id": record.group_id,
        "ip_protocol": None if record.protocol == "any" else record.protocol,
        "from_port": first,
        "to_port": last,
        "ip_range": {} if record.remote_group_id else {"cidr": record.given_cidr or record.remote_cidr or anywhere},
        "group": {"name": rule.remote_group, "tenant_id": project} if record.remote_group_id else {},
    }


def _view(group: SecurityGroupDetails) -> Json:
    record = group.record
    return {
        "id": record.id,
        "name": displayed(record),
        "description": record.description,
        "tenant_id": record.project,
        "rules": [_rule(rule, record.project) for rule in group.rules if rule.record.direction is Direction.INGRESS],
    }


async def _find(call: Call, key: str) -> SecurityGroupDetails:
    wanted = groups.ListSecurityGroups(searched_project(call), with_servers=False, id=key)
    for group in await call.ask(wanted) if key else ():
        return group
    raise _not_found("security group", key)


def _not_found(noun: str, key: str) -> ApiError:
    """Make the error for an unknown ID. Nova refuses a malformed one with 400."""
    if key and not UUID.fullmatch(key.lower()):
        return ApiError(400, f"the ID of a {noun} is a UUID, and {key!r} is not")
    return ApiError(404, f"there is no {noun} {key!r}")


def _name(body: Fields) -> str:
    if not body.text("name").strip():
        raise body.wrong("name", "must not be empty")
    return body.text("name")


@server_routes.get("/servers/{server}/os-security-groups", Rule.READER)
async def _list_of_server(call: Call) -> Json:
    server = await find_server(call)
    ports = await call.ask(ListPorts(server.record.project, server.record.id))
    own = {key for port in ports for key in port.record.group_ids}
    wanted = (groups.ListSecurityGroups(server.record.project, with_servers=False, id=key) for key in own)
    found = [each for request in wanted for each in await call.ask(request)]
    return {"security_groups": [_view(each) for each in sorted(found, key=lambda each: each.record.name)]}


@routes.get("/os-security-groups", Rule.READER)
async def _list(call: Call) -> Json:
    """List the groups. Here alone, Nova ignores a member's `all_tenants`."""
    project = listed_project(call) if call.admin else call.project
    found = await call.ask(groups.ListSecurityGroups(project, call.project, with_servers=False))
    return {"security_groups": page(call, [_view(each) for each in found]).items}


@routes.post("/os-security-groups", Rule.MEMBER)
async def _create(call: Call) -> Json:
    body = (await call.body("security_group")).only("name", "description")
    with conflict_is_400():
        made = await call.ask(
            groups.CreateSecurityGroup(_name(body), call.project, Notes(body.text("description", "")), any_name=True)
        )
    return {"security_group": _view(await _find(call, made.id))}


@routes.get("/os-security-groups/{security_group}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"security_group": _view(await _find(call, call.path("security_group")))}


@routes.put("/os-security-groups/{security_group}", Rule.MEMBER)
async def _update(call: Call) -> Json:
    group = (await _find(call, call.path("security_group"))).record
    body = (await call.body("security_group")).only("name", "description")
    name = _name(body) if "name" in body else None
    description = body.text("description") if "description" in body else None
    with conflict_is_400():
        await call.ask(groups.UpdateSecurityGroup(group.id, group.project, name, Notes(description), any_name=True))
    return await _show(call)


@routes.delete("/os-security-groups/{security_group}", Rule.MEMBER, 202)
async def _delete(call: Call) -> None:
    group = (await _find(call, call.path("security_group"))).record
    if group.name == DEFAULT_GROUP and not call.admin:
        raise ApiError(400, "only administrators may delete the default security group")
    with conflict_is_400():
        await call.ask(groups.DeleteSecurityGroup(group.id, group.project, with_referring_rules=True))


def _new_rule(body: Fields) -> NewRule:
    """A rule for a group may leave out the protocol and the ports."""
    remote = body.text("group_id", "")
    protocol = body.text("ip_protocol", "any" if remote else None).lower()
    rule = NewRule(protocol=protocol, remote_cidr="" if remote else body.text("cidr", ""), remote_group=remote)
    rule = replace(rule, host_bits=True)
    if protocol == "icmp":
        kind, code = (body.integer(name, ANY, minimum=ANY, maximum=255) for name in ("from_port", "to_port"))
        return replace(rule, icmp_type=kind, icmp_code=code)
    if remote and body.values.get("from_port") is body.values.get("to_port") is None:
        return rule
    if protocol not in ("tcp", "udp"):
        raise body.wrong("ip_protocol", "must be one of tcp, udp, icmp")
    first, last = (body.integer(name, minimum=1, maximum=65535) for name in ("from_port", "to_port"))
    return replace(rule, ports=(first, last))


@routes.post("/os-security-group-rules", Rule.MEMBER)
async def _create_rule(call: Call) -> Json:
    body = await call.body("security_group_rule")
    body.only("parent_group_id", "ip_protocol", "from_port", "to_port", "cidr", "group_id")
    group = (await _find(call, body.text("parent_group_id"))).record
    with conflict_is_400():
        rule = await call.ask(groups.AddRule(group.id, group.project, _new_rule(body)))
    return {"security_group_rule": _rule(rule, group.project)}


@routes.delete("/os-security-group-rules/{security_group_rule}", Rule.MEMBER, 202)
async def _delete_rule(call: Call) -> None:
    key = call.path("security_group_rule")
    for group in await call.ask(groups.ListSecurityGroups(searched_project(call), with_servers=False, rule=key)):
        await call.ask(groups.RemoveRule(group.record.id, group.record.project, key))
        return
    raise _not_found("security group rule", key)
