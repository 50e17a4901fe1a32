"""Refusals that the Network API tells apart. For all other callers they are what their base classes say."""

from __future__ import annotations

from scheduler.errors import RequestError, SchedulerError
from scheduler.transactions.operations import InUse


class SubnetsOverlap(InUse):
    """The caller's: the network has these addresses already. Choose another block."""


class RangesOverlap(InUse):
    """The caller's: two allocation ranges of a subnet have an address in common."""


class GatewayInUse(InUse):
    """The caller's: a router or guests depend on the subnet's gateway address, or a port has the new one."""


class InterfacesOverlap(InUse):
    """The caller's: the router is on this subnet already, or on one with the same addresses."""


class NoRouter(RequestError):
    """The caller's: no router connects the port to the floating address's network. Connect one first."""


class RevisionChanged(SchedulerError):
    """The caller's: the record has changed since it was read. Read it again."""
