"""Makes the decoded disks of reports share their ids and names.

The controller holds each disk on the ring several times, from its holder and from each lister, and half of a disk's memory
is text. `sys.intern` is not used, because Python 3.12 never frees what it has interned.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from functools import lru_cache
from typing import Any, Final, TypeVar

from cattrs import Converter
from cattrs.gen import make_dict_structure_fn, override

from scheduler.drivers.replication import CopyFacts, Replication
from scheduler.libvirt.model import Disk, Slot

C = TypeVar("C", bound=Converter)

TEXTS_MAX: Final = 1 << 16
"""About as many as 5,000 servers have."""
_KINDS: Final = (Disk, Replication, CopyFacts, Slot)
_shared: Final = lru_cache(maxsize=TEXTS_MAX)(str)


def sharing_texts(converter: C) -> C:
    """Make a converter give equal texts of disks the same object, and return it."""
    share = override(struct_hook=lambda text, _: _shared(text))

    def make_hook(kind: type) -> Callable[[Any, Any], Any]:
        overrides: dict[str, Any] = {each.name: share for each in fields(kind) if each.type == "str"}
        return make_dict_structure_fn(kind, converter, **overrides)

    converter.register_structure_hook_factory(lambda kind: kind in _KINDS, make_hook)
    return converter
