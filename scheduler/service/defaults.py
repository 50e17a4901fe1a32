"""What a new server or network card gets where its request says nothing. No front end has defaults of its own.

Released front ends differ in one default, the network of a server that names none, so the request states which it wants
(`DefaultNetwork`).

Invariant: only the operator's servers get a card on a network that Ringstead does not manage. A pool's first network
usually carries the hosts' management addresses, and a card there has no address lock.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from sqlalchemy import Connection

from scheduler import references
from scheduler.first_boot.guest import hostname_for
from scheduler.lifecycle.operations import DefaultNetwork, NewServer
from scheduler.networks.ports import NewCard
from scheduler.records import store
from scheduler.records.networks import NetworkRecord
from scheduler.service.errors import ErrorKind, ServiceError


def with_defaults(connection: Connection, wanted: NewServer, *, operator: bool) -> NewServer:
    """The request with its cards, their security groups and the host name filled in. NoSuchRecord, ServiceError."""
    if wanted.config_drive and not wanted.first_boot.hostname:
        wanted = replace(wanted, first_boot=replace(wanted.first_boot, hostname=hostname_for(wanted.name)))
    cards = tuple(wanted.cards)
    if wanted.network:
        if (
            references.named_network(connection, wanted.network, wanted.project, pools_too=operator and not cards)
            is None
        ):
            return wanted
        cards = (NewCard(wanted.network), *cards)
    elif not cards and not wanted.no_network:
        if wanted.default_network is DefaultNetwork.PROJECT or not operator:
            cards = _only_network(connection, wanted.project)
        if operator and not cards:
            return wanted
    cards = with_default_group(cards, wanted.security_groups, none=wanted.no_security_group)
    return replace(wanted, network="", cards=cards, no_network=True)


def with_default_group(cards: Iterable[NewCard], groups: Iterable[str], *, none: bool) -> tuple[NewCard, ...]:
    """New cards join the project's default group, unless the request names groups or asks for `none`. ServiceError."""
    if none and any(groups):
        raise ServiceError(ErrorKind.INVALID, "name security groups or ask for none, not both")
    return tuple(replace(card, default_group=not none) for card in cards)


def _only_network(connection: Connection, project: str) -> tuple[NewCard, ...]:
    """A card on the project's only network, else on the only shared one, else none."""
    found = store.all_of(connection, NetworkRecord, project=project) or store.all_of(
        connection, NetworkRecord, shared=True
    )
    if len(found) > 1:
        names = ", ".join(each.name for each in found[:10])
        raise ServiceError(ErrorKind.CONFLICT, f"several networks are possible; name one: {names}")
    return tuple(NewCard(each.id) for each in found)
