"""What networking refuses, besides requests that make no sense (`RequestError`)."""

from __future__ import annotations

from scheduler.errors import SchedulerError


class AddressTaken(SchedulerError):
    """The caller's: something else has this address. Choose another, or let the subnet choose."""


class MacTaken(SchedulerError):
    """The caller's: something else in the cluster has this MAC. Choose another, or leave it out."""


class PortInUse(SchedulerError):
    """The caller's: another server has this port. Detach it there first."""


class SubnetExhausted(SchedulerError):
    """The cloud's: no address is free. Add a subnet, or delete something."""


class Unenforceable(SchedulerError):
    """The pools': no host can enforce this, so it is refused. The message says what would work."""
