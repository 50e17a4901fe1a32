"""How the APIs and the metadata service spell ids and zones. A guest passes what it reads in one to the other."""

from __future__ import annotations

from typing import Final

DEFAULT_TYPE: Final = "__DEFAULT__"
"""Name and ID of the type of volumes that may lie on any storage. In Cinder every volume has a type."""


def ec2_id(prefix: str, record_id: str) -> str:
    """Empty for no record."""
    return record_id and f"{prefix}-{record_id.replace('-', '')[:17]}"


def zone_label(zone: str) -> str:
    """A zone as clients see it: `z2` in region 1, else `r3z2`."""
    return zone[2:] if zone.startswith("r1z") else zone
