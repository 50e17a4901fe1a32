"""Fetches the guests' signals from one host. `scheduler.libvirt.network.signals` is the other end."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from scheduler.drivers.fabric import Deliver
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.libvirt.calls.networks import ExchangeSignals
from scheduler.libvirt.controller.hosts import Hosts

PAUSE_S: Final = 0.5
"""Between two exchanges. It limits a server to 2 signals a second, and a host to 32."""


async def fetch_signals(hosts: Hosts, host: str, deliver: Deliver, for_s: float) -> None:
    """Pass a host's signals to `deliver`, and its answers back, for `for_s`.

    It takes that long also if the host is silent or of a release without signals. The next call tries that host again.
    """
    with trio.move_on_after(for_s):
        with suppress(HypervisorError):
            while True:
                signals = await hosts.call(host, ExchangeSignals(wait_s=for_s))
                await hosts.call(host, ExchangeSignals({each.id: await deliver(each) for each in signals}))
                await trio.sleep(PAUSE_S)
        await trio.sleep_forever()
