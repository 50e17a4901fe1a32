"""`ringstead network node-ports`."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import Any

import click

from ringstead.commands.cloud.printing import show_pairs
from ringstead.commands.cloud.session import Session, pass_session
from ringstead.commands.output import print_table
from scheduler.requests.ports import SetNodePorts, ShowNodePorts


@click.command("node-ports")
@click.option(
    "--restrict/--open",
    "restricted",
    default=None,
    help="Leave only S3, the APIs, the console and allowed ports reachable, as in a new cluster; or all ports.",
)
@click.option(
    "--allow", "allow_ports", multiple=True, metavar="PORT", help="Also allow a port, such as 53/udp or 9000-9100/tcp."
)
@click.option("--revoke", "revoke_ports", multiple=True, metavar="PORT", help="Undo an earlier --allow.")
@pass_session
def node_ports(session: Session, **wanted: Any) -> None:
    """Show or set what guests reach on the nodes. This applies to routers and load balancers on libvirt hosts."""
    request = SetNodePorts(**wanted)
    found = session.send(ShowNodePorts() if request == SetNodePorts() else request, typed=True)
    if session.as_json:
        click.echo(json.dumps(asdict(found)))
        return
    restricted = found.policy.restricted
    show_pairs(
        [
            ("guests reach", "only ping and the ports below" if restricted else "all ports; --restrict changes that"),
            ("S3, APIs, console", ", ".join(f"{each}/tcp" for each in found.nodes.service_ports)),
            ("also allowed", ", ".join(map(str, found.policy.allowed))),
            ("hosts to upgrade", ", ".join(found.outdated_hosts)),
        ]
    )
    if rows := [(name, ", ".join(each)) for name, each in sorted(found.nodes.addresses.items())]:
        click.echo()
        print_table(("NODE", "ADDRESSES"), rows, right=())
