"""The XenAPI driver's entry in `scheduler.drivers.table`: from a pool's record to its driver."""

from __future__ import annotations

from pathlib import Path

from scheduler.drivers.table import DriverContext
from scheduler.records.types import PoolRecord
from scheduler.xen.api.settings import Address, PoolSettings
from scheduler.xen.driver import XenPool


def connect(record: PoolRecord, password: str, context: DriverContext) -> XenPool:
    """Make the driver for a pool's record. Raises ValueError."""
    return XenPool(pool_settings(record, password), context.cluster)


def pool_settings(record: PoolRecord, password: str) -> PoolSettings:
    """A record as the driver wants it. ValueError where it makes no sense."""
    verify, ca_file = True, None
    fingerprints: tuple[str, ...] = ()
    kind, _, value = record.verify.partition(":")
    if kind == "off":
        verify = False
    elif kind == "pin":
        fingerprints = tuple(value.split(","))
    elif kind == "ca":
        ca_file = value
        if not Path(value).is_file():
            raise ValueError(f"the CA file {value} does not exist")
    elif kind != "system":
        raise ValueError(f"verify {record.verify!r} is not one of system, off, pin:FINGERPRINT, ca:FILE")
    return PoolSettings(
        record.name,
        (Address.parse(record.url),),
        record.user,
        password,
        verify=verify,
        ca_file=ca_file,
        fingerprints=fingerprints,
    )
