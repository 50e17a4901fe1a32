"""Fields of xapi's records, read without trusting their types. Pure.

The same records come from a pool over XenAPI and from the `ova.xml` of an exported VM. So the Xen driver and the reader of
XVA files share these functions, and neither imports the other.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, TypeAlias

Record: TypeAlias = Mapping[str, Any]
"""An object as XenAPI sends it."""
WHOLE = re.compile(r"-?[0-9]{1,19}")
_MAPS = (dict, Mapping)
"""Checking for `dict` first avoids the slow check of an abstract class."""


def text(record: Record | None, name: str) -> str:
    value = record.get(name) if record is not None else None
    return value if isinstance(value, str) else ""


def number(record: Record | None, name: str) -> int:
    """A whole number; 0 if it is not there. SRs that do not know a size say -1, which is 0 as well."""
    value = record.get(name) if record is not None else None
    if isinstance(value, str):
        value = int(value) if WHOLE.fullmatch(value) else 0
    return max(value, 0) if isinstance(value, int) and not isinstance(value, bool) else 0


def refs(record: Record | None, name: str) -> list[str]:
    value = record.get(name) if record is not None else None
    return [item for item in value if isinstance(item, str)] if isinstance(value, list) else []


def mapping(record: Record | None, name: str) -> dict[str, str]:
    value = record.get(name) if record is not None else None
    return {str(key): str(item) for key, item in value.items()} if isinstance(value, _MAPS) else {}


def entry(record: Record | None, name: str, key: str) -> str:
    """One value of a map, without copying the map; empty if it is not there."""
    value = record.get(name) if record is not None else None
    return str(value.get(key, "")) if isinstance(value, _MAPS) else ""


def is_hvm(vm: Record) -> bool:
    """Whether a VM is fully virtualised: by its `domain_type`, or by its boot policy where that says nothing."""
    kind = text(vm, "domain_type")
    return bool(text(vm, "HVM_boot_policy")) if kind in ("", "unspecified") else kind == "hvm"
