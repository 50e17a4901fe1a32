"""Limits on IOPS and bandwidth: those of volume types, and the named sets of them that OpenStack calls QoS specs."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class TypeLimitsRecord:
    """The limits of each volume of the type `id`; 0 is none. With `qos_spec_id`, they are a copy of that spec's."""

    id: str
    iops: int = 0
    bytes_per_s: int = 0
    qos_spec_id: str = ""

    @property
    def is_limited(self) -> bool:
        """Whether it sets any limit. A type may follow a spec that sets none."""
        return bool(self.iops or self.bytes_per_s)


@dataclass(frozen=True, slots=True)
class QosSpecRecord:
    """Limits that several types can follow. `consumer` is `front-end` or `both`, and is only read back."""

    id: str
    name: str
    iops: int = 0
    bytes_per_s: int = 0
    consumer: str = "front-end"
