"""Whether a connection from a server would pass. It is a page: a trace changes nothing, and its address can be shared."""

from __future__ import annotations

from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Badge, Block, Custom, Field, Link, Notice, Page, Table
from ringstead.api.console.frame.visit import Visit
from ringstead_common.messages import short_message
from scheduler.errors import ServiceError
from scheduler.networks.trace.values import Outcome
from scheduler.requests.ports import TraceConnection

routes = Routes()

_PROTOCOLS: Final = {"": "TCP, or a ping", "udp": "UDP"}
_OUTCOMES: Final = {
    Outcome.PASSES: (
        "The connection passes, if the guests' firewalls allow it and a program is listening",
        Badge("passes", "good"),
    ),
    Outcome.BLOCKED: ("The connection is blocked", Badge("blocked", "bad")),
    Outcome.UNKNOWN: ("Nothing stops the connection as far as this trace can see", Badge("unknown", "warn")),
}


async def _result(visit: Visit, request: TraceConnection) -> list[Block]:
    try:
        trace = await visit.ask(request)
    except ServiceError as error:
        return [Notice("This cannot be traced", "bad", [short_message(str(error))])]
    verdict, badge = _OUTCOMES[trace.outcome]
    steps = Table(
        list(enumerate(trace.steps, 1)),
        {
            "At": lambda one: f"{one[0]}. {one[1].subject}",
            "Outcome": lambda one: _OUTCOMES[one[1].outcome][1],
            "What happens": lambda one: one[1].text,
        },
        title="Steps",
    )
    last = trace.steps[-1]
    details = [] if trace.outcome == Outcome.PASSES else [f"{last.subject}: {last.text}"]
    return [Notice(verdict, badge.tone, details), steps]


@routes.page("/networks/trace", "Trace a connection", cloud(TraceConnection.action))
async def trace_connection(visit: Visit) -> Page:
    server, target, protocol = visit.exact("name", ""), visit.text("target", ""), visit.text("protocol", "")
    project, servers = things.project_of(visit), await things.server_choices(visit, with_parts=True)
    fields = [
        Field("name", "From server", "select", choices=servers, value=server, required=True),
        Field("target", "To", value=target, required=True, help="10.0.0.5:22, [fd00::5]:22, or an address to ping."),
        things.select("protocol", "Protocol", _PROTOCOLS, protocol),
        Field("project", "", "hidden", value=project),
    ]
    result = await _result(visit, TraceConnection(server, target, project, protocol)) if server and target else []
    return Page(
        "Trace a connection",
        [Custom("trace.html", {"fields": fields}), *result],
        subtitle="Follows security groups, routes and load balancers. No packet is sent.",
        crumbs=[Link("Diagram", "/networks/diagram")],
        live=False,
    )
