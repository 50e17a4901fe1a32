"""Bandwidth limits of guests' ports.

A token bucket (`tbf`) can only delay what leaves a device. A port's veth pair has an end for each direction: what the guest
sends leaves the host's end, and what it receives leaves the end in the network's namespace.
"""

from __future__ import annotations

from typing import Final

from scheduler.drivers.network_plan import Bandwidth
from scheduler.libvirt.network.local import LocalNetwork, port_device
from scheduler.libvirt.network.namespaces import HOST
from scheduler.libvirt.network.parts import Place
from scheduler.libvirt.network.taps import veth_name

_BURST_S: Final = 0.1
"""Unless the limit names a burst."""
_BURST_S_MAX: Final = 60
"""`tc` gives the kernel a burst as a time, which overflows after four minutes."""
_QUEUE_S: Final = 0.05
_QUEUE_BYTES_MIN: Final = 96 << 10
"""A guest hands over up to 64 KiB at once, which are then cut into frames."""
_BYTES_MAX: Final = 1 << 30
_HEADER_BYTES: Final = 18


def token_bucket(limit: Bandwidth, mtu: int) -> str:
    """The arguments of `tc qdisc`. The burst is at least two frames: a frame that is larger would never pass."""
    rate_bytes = limit.rate_kbps * 125
    wanted_bytes = min(limit.burst_kbit * 125 or int(rate_bytes * _BURST_S), rate_bytes * _BURST_S_MAX, _BYTES_MAX)
    burst_bytes = max(wanted_bytes, 2 * (mtu + _HEADER_BYTES))
    queue_bytes = min(max(int(rate_bytes * _QUEUE_S), _QUEUE_BYTES_MIN), _BYTES_MAX)
    return f"tbf rate {limit.rate_kbps}kbit burst {burst_bytes} limit {queue_bytes}"


class BandwidthLimits:
    """A part of a network's namespace."""

    def __init__(self, place: Place) -> None:
        self._namespace = place.namespace
        self._unlimited: set[str] = set()
        """Devices that are known to have no limit."""

    async def apply(self, wanted: LocalNetwork) -> None:
        """See `Part`. Replacing a bucket keeps its queue."""
        egress = {veth_name(port.mac): port.egress for port in wanted.ports}
        ingress = {port_device(port.mac): port.ingress for port in wanted.ports}
        known = self._unlimited
        self._unlimited = set()
        for namespace, limits in ((HOST, egress), (self._namespace, ingress)):
            free = {name for name, limit in limits.items() if not limit.rate_kbps}
            await namespace.batch("tc", *(f"qdisc del dev {name} root" for name in free - known), check=False)
            buckets = {name: token_bucket(limits[name], wanted.network.mtu) for name in limits.keys() - free}
            await namespace.batch("tc", *(f"qdisc replace dev {name} root {each}" for name, each in buckets.items()))
            self._unlimited |= free
