"""The settings of DNS and the metadata service: one row, which a controller writes when it starts.

They are in the database because addresses are allocated by them, and because controllers with different settings would
otherwise undo each other's plans.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class GuestServicesRecord:
    """What libvirt hosts offer on subnets with DHCP.

    domain             of the servers' names
    metadata_address   empty: there is no metadata service
    dns_forwarders     empty: each host's own name servers
    """

    id: str = "cluster"
    domain: str = "cloud.internal"
    metadata_address: str = ""
    dns_forwarders: tuple[str, ...] = ()
