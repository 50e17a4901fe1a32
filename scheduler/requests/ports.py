"""Requests about ports and the connections between them."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Keys, Request, Resource, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import PortJson, PortRecordJson
    from scheduler.answers.networks import NodePorts, PortDetails
    from scheduler.networks import ports
    from scheduler.networks.operations import port_security
    from scheduler.networks.operations.notes import Notes
    from scheduler.networks.trace.values import Trace
    from scheduler.records.network.networks import PortRecord


class ListPorts(Request["tuple[PortDetails, ...]", AnswerJson["list[PortJson]"]], action="port.list"):
    """List the ports that match what is given; a server's in the order of its NICs.

    With `or_device`, `server_id` may also be the `device_id` that a client has given a port.
    """

    project: str = ""
    server_id: str = ""
    id: str = ""
    or_device: bool = False
    network_id: str = ""
    keys: Keys = ()


class CreatePort(InProject["PortRecord"], action="port.create"):
    """A port without a server. Names of ports may be empty and may repeat.

    addresses         none: one of each IP version that the network has, unless `no_addresses` is set
    security_groups   None: the default group, if the port is filtered
    protected         whether it has its network's protection; None: yes
    mac               for the network's owner and the operator; empty: a new one
    device_id, device_owner   as in `PortRecord`
    """

    network: str
    addresses: tuple[ports.WantedAddress, ...] = ()
    security_groups: tuple[str, ...] | None = None
    protected: bool | None = None
    notes: Notes = deferred(lambda: Notes())
    address_pairs: tuple[port_security.WantedPair, ...] = ()
    qos_policy: str = ""
    up: bool = True
    mac: str = ""
    device_id: str = ""
    device_owner: str = ""
    id: str = field(default="", kw_only=True)
    no_addresses: bool = field(default=False, kw_only=True)


class UpdatePort(InProject["PortRecord", AnswerJson["PortRecordJson"]], action="port.update"):
    """Change a port. None stays as it is. An empty `qos_policy` is none. Answered once the hosts enforce the change."""

    new_name: str | None = None
    addresses: tuple[ports.WantedAddress, ...] | None = None
    security_groups: tuple[str, ...] | None = None
    notes: Notes = deferred(lambda: Notes())
    protected: bool | None = None
    address_pairs: tuple[port_security.WantedPair, ...] | None = None
    qos_policy: str | None = None
    up: bool | None = None
    device_id: str | None = None
    device_owner: str | None = None


class DeletePort(InProject["PortRecord"], action="port.delete"):
    """One without a server. Its floating address stays with the project."""


class ShowNodePorts(Request["NodePorts"], action="host.ports-show"):
    """Show the nodes' own ports. Only for administrators, since it names the nodes."""


class SetNodePorts(Request["NodePorts"], action="host.ports-set"):
    """Change the policy, and return when the routers follow it. Ports are written like `53/udp`."""

    restricted: bool | None = None
    allow_ports: tuple[str, ...] = ()
    revoke_ports: tuple[str, ...] = ()


class TraceConnection(Request["Trace"], action="network.trace"):
    """Trace from `server` to `target`: `ADDRESS:PORT`, or an address alone for a ping. `protocol` is tcp by default.

    It reads the records and sends no packet. It ends at what the caller may not see.
    """

    server: str
    target: str
    project: str = ""
    protocol: str = ""

    @property
    def resource(self) -> Resource:
        return Resource("server", self.server, self.project)
