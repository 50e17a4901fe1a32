"""What a new server gets where its request says nothing. No front end has defaults of its own.

Where released front ends differ, the request states its choice: `DefaultNetwork` for a server that names no network, and
`NewNic.default_group` for a NIC that is added later.

Invariant: only the operator's servers get a NIC on a network that Ringstead does not manage. A pool's first network
usually carries the hosts' management addresses, and a NIC there has no address lock.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot.guest import hostname_for
from scheduler.lifecycle.servers.new_server import DefaultNetwork, NewServer
from scheduler.lifecycle.servers.server_networks import usual_networks
from scheduler.networks.ports import NICS_MAX, NewNic
from scheduler.records import store
from scheduler.records.network.networks import NetworkRecord
from scheduler.transactions import references


def with_defaults(connection: Connection, wanted: NewServer, *, operator: bool) -> NewServer:
    """The request with its NICs, their security groups and the host name filled in. NoSuchRecord, ServiceError."""
    tags = (wanted.root_tag, *(each.tag for each in wanted.cards), *(each.tag for each in wanted.block_devices))
    if (wanted.config_drive or any(tags)) and not wanted.first_boot.hostname:
        wanted = replace(wanted, first_boot=replace(wanted.first_boot, hostname=hostname_for(wanted.name)))
    nics = tuple(wanted.cards)
    if len(nics) > NICS_MAX:  # before each costs a look-up
        raise ServiceError(ErrorKind.INVALID, f"a server has at most {NICS_MAX} NICs")
    if wanted.network:
        pools_too = operator and not nics
        if references.named_network(connection, wanted.network, wanted.project, pools_too=pools_too) is None:
            return wanted
        nics = (NewNic(wanted.network), *nics)
    elif not nics and not wanted.no_network:
        if wanted.default_network is DefaultNetwork.PROJECT or not operator:
            usual = usual_networks(store.all_of(connection, NetworkRecord), wanted.project)
            nics = tuple(NewNic(each.id) for each in usual)
        if operator and not nics:
            return wanted
    if wanted.no_security_group and wanted.security_groups:
        raise ServiceError(ErrorKind.INVALID, "name security groups or ask for none, not both")
    nics = tuple(replace(nic, default_group=not wanted.no_security_group) for nic in nics)
    return replace(wanted, network="", cards=nics, no_network=True)


def with_keys(wanted: NewServer, keys: Sequence[str]) -> NewServer:
    """The request with the cloud's own SSH keys added. A server that boots a volume or a template is left as it is."""
    if not keys or not wanted.image:
        return wanted
    return replace(wanted, first_boot=replace(wanted.first_boot, public_keys=(*wanted.first_boot.public_keys, *keys)))
