"""What a new server gets where its request says nothing. No front end has defaults of its own.

Where released front ends differ, the request states its choice: `DefaultNetwork` for a server that names no network, and
`NewCard.default_group` for a card that is added later.

Invariant: only the operator's servers get a card on a network that Ringstead does not manage. A pool's first network
usually carries the hosts' management addresses, and a card there has no address lock.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from sqlalchemy import Connection

from scheduler import references
from scheduler.errors import ErrorKind, ServiceError
from scheduler.first_boot.guest import hostname_for
from scheduler.lifecycle.new_server import DefaultNetwork, NewServer
from scheduler.networks.ports import NewCard
from scheduler.records import store
from scheduler.records.networks import NetworkRecord


def with_defaults(connection: Connection, wanted: NewServer, *, operator: bool) -> NewServer:
    """The request with its cards, their security groups and the host name filled in. NoSuchRecord, ServiceError."""
    tags = (wanted.root_tag, *(each.tag for each in wanted.cards), *(each.tag for each in wanted.block_devices))
    if (wanted.config_drive or any(tags)) and not wanted.first_boot.hostname:
        wanted = replace(wanted, first_boot=replace(wanted.first_boot, hostname=hostname_for(wanted.name)))
    cards = tuple(wanted.cards)
    if wanted.network:
        pools_too = operator and not cards
        if references.named_network(connection, wanted.network, wanted.project, pools_too=pools_too) is None:
            return wanted
        cards = (NewCard(wanted.network), *cards)
    elif not cards and not wanted.no_network:
        if wanted.default_network is DefaultNetwork.PROJECT or not operator:
            usual = usual_networks(store.all_of(connection, NetworkRecord), wanted.project)
            cards = tuple(NewCard(each.id) for each in usual)
        if operator and not cards:
            return wanted
    if wanted.no_security_group and wanted.security_groups:
        raise ServiceError(ErrorKind.INVALID, "name security groups or ask for none, not both")
    cards = tuple(replace(card, default_group=not wanted.no_security_group) for card in cards)
    return replace(wanted, network="", cards=cards, no_network=True)


def with_keys(wanted: NewServer, keys: Sequence[str]) -> NewServer:
    """The request with the cloud's own SSH keys added. A server that boots a volume or a template is left as it is."""
    if not keys or not wanted.image:
        return wanted
    return replace(wanted, first_boot=replace(wanted.first_boot, public_keys=(*wanted.first_boot.public_keys, *keys)))


def usual_networks(known: Sequence[NetworkRecord], project: str) -> list[NetworkRecord]:
    """The project's only network, else the only shared one, else none. ServiceError if there are several."""
    found = [each for each in known if each.project == project] or [each for each in known if each.shared]
    if len(found) > 1:
        names = ", ".join(each.name for each in found[:10])
        raise ServiceError(ErrorKind.CONFLICT, f"several networks are possible; name one: {names}")
    return found
