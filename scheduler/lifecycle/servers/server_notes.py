"""What Nova's clients store on a server and read back. Nothing acts on these notes, in Nova or here. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from ringstead_common.messages import short
from scheduler.errors import RequestError


@dataclass(frozen=True, slots=True)
class ServerNotes:
    """A change of the fields of `ServerRecord` that have these names. None keeps a value."""

    access_ipv4: str | None = None
    access_ipv6: str | None = None
    auto_disk_config: bool | None = None
    reservation_id: str | None = None
    launch_index: int | None = None

    def changes(self) -> dict[str, Any]:
        """The record's new values by field. RequestError."""
        values = {
            "access_ipv4": self.access_ipv4 and _address(self.access_ipv4, 4),
            "access_ipv6": self.access_ipv6 and _address(self.access_ipv6, 6),
            "auto_disk_config": self.auto_disk_config,
            "reservation_id": self.reservation_id,
            "launch_index": self.launch_index,
        }
        return {name: value for name, value in values.items() if value is not None}


def _address(text: str, version: int) -> str:
    try:
        address = ip_address(text)
    except ValueError:
        address = None
    if address is None or address.version != version or "%" in text:
        raise RequestError(f"the access address {short(text)!r} is not an IPv{version} address")
    return str(address)
