"""The table of drivers: the scheme of a pool's URL chooses one.

A driver is named by its module and imported when a pool first needs it, so this package imports no driver, and a controller
loads only the drivers of its pools. The module has a function `connect(record, password, context) -> Hypervisor`, which
does no network I/O and raises ValueError for a record that makes no sense.
"""

from __future__ import annotations

import importlib
from dataclasses import dataclass
from typing import Final, TypeVar

from ringstead_common.messages import short
from scheduler.drivers.hypervisor import Hypervisor
from scheduler.records.types import PoolRecord

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class DriverContext:
    """What only the controller has, and a driver may need."""

    cluster: str
    """The id with which everything that this cluster makes is marked."""
    parts: tuple[object, ...] = ()
    """Values of classes that a driver defines, such as how it reaches the cluster's nodes."""

    def part(self, kind: type[T]) -> T:
        """The part of that class. Raises ValueError if the controller gave none."""
        for each in self.parts:
            if isinstance(each, kind):
                return each
        raise ValueError(f"this controller cannot use such a pool: it has no {kind.__name__}")


@dataclass(frozen=True, slots=True)
class Driver:
    name: str
    module: str
    schemes: tuple[str, ...]
    url: str
    """What the URL of such a pool looks like."""
    is_own_nodes: bool = False
    """Its hosts are this cluster's nodes. Then `url` is the only URL, there is no login, and each host has its own zone."""


XENAPI: Final = Driver("xenapi", "scheduler.xen.connect", ("https", "http"), "https://HOST")
LIBVIRT: Final = Driver(
    "libvirt", "scheduler.libvirt.controller.connect", ("libvirt",), "libvirt://cluster", is_own_nodes=True
)
DRIVERS: Final = (XENAPI, LIBVIRT)


def driver_of(url: str) -> Driver | None:
    """Return the driver for a pool's URL, or None if no driver has its scheme. A bare host means https."""
    scheme, separator, _ = url.strip().partition("://")
    return next((driver for driver in DRIVERS if (scheme.lower() if separator else "https") in driver.schemes), None)


def is_own_nodes(url: str) -> bool:
    """See `Driver.is_own_nodes`."""
    driver = driver_of(url)
    return driver is not None and driver.is_own_nodes


def connect(record: PoolRecord, password: str, context: DriverContext) -> Hypervisor:
    """The driver of a pool, not yet running. Raises ValueError."""
    driver = driver_of(record.url)
    if driver is None or (driver.is_own_nodes and record.url != driver.url):
        raise ValueError(
            f"{short(record.url)!r} is not the address of a pool; give {' or '.join(d.url for d in DRIVERS)}"
        )
    hypervisor: Hypervisor = importlib.import_module(driver.module).connect(record, password, context)
    return hypervisor
