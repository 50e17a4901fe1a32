"""What a server's record remembers while it is away from its host or zone. Pure.

The record changes in the transaction that ends the move, so no crash leaves a server away without its way back.

Rejected: returning every server that is outside its zone. An operator may have moved it there on purpose.
"""

from __future__ import annotations

from scheduler.records.types import ServerRecord


def after_move(server: ServerRecord, host_id: str, zone: str, *, forced: bool, temporary: bool) -> dict[str, object]:
    """The new `home_host` and `left_zone` of a server that has arrived on this host, in this zone.

    `forced`: its host has failed or is being emptied. Any other move ends the wish to return to a host.
    `temporary`: its host is emptied for maintenance.
    """
    home = server.home_host or (server.host_id if temporary else "")
    return {
        "home_host": home if forced and home != host_id else "",
        "left_zone": server.zone not in ("", zone) and (server.left_zone or (forced and server.may_leave_zone)),
    }
