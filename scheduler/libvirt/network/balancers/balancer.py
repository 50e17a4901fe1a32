"""One load balancer on the host that runs it: HAProxy and nftables follow the plan and the members' health.

HAProxy checks and avoids its own members. The agent asks it once a second, and takes failed members out of the UDP rules.
While the agent is down, UDP therefore keeps the members that it had.
"""

from __future__ import annotations

import math
import signal
import socket
from collections import Counter
from contextlib import suppress
from functools import partial
from typing import Final

import structlog
import trio

from ringstead_common.trio_waiting import polls
from scheduler.drivers.fabric import BalancerStatus
from scheduler.drivers.hypervisor import HypervisorError
from scheduler.drivers.network_plan import Balancer, HealthCheck, Member, version_of
from scheduler.libvirt.network.balancers import checks, haproxy, rules
from scheduler.libvirt.network.daemons import Daemon, Program
from scheduler.libvirt.network.firewall.tables import Loader
from scheduler.libvirt.network.local import port_device
from scheduler.libvirt.network.namespaces import ProgramFailed
from scheduler.libvirt.network.parts import Place

POLL_S: Final = 1.0
LOAD_S_MAX: Final = 20.0
"""The time for HAProxy to take a new configuration."""
_ABSTRACT_NAME_BYTES: Final = 108
"""HAProxy pads the name of an abstract socket to its full length."""

log = structlog.get_logger("scheduler.network")


class LoadBalancer:
    """A Part for a Balancer."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._daemon = Daemon(place, "haproxy")
        self._loader = Loader(place.namespace)
        self._wanted: Balancer | None = None
        self._changing = trio.Lock()
        self._loaded_for: set[str] | None = None
        """The members of UDP pools that were down when the rules were loaded."""
        self._description = ""
        """The configuration that HAProxy is known to have. A busy HAProxy may not answer in time to say so again."""
        self._targets: set[tuple[str, int, int]] = set()
        """Address, port and listener's port of each member that may have UDP flows."""
        self._seen = BalancerStatus()
        self._earlier: dict[str, Counter[str]] = {}
        """What HAProxy's earlier workers have counted, by listener."""
        self._own: dict[str, str] = {}
        """The results of `haproxy.OWN_CHECKS`, by member: why it is down, or ""."""
        self._watching: dict[tuple[HealthCheck, Member], trio.CancelScope] = {}
        place.nursery.start_soon(self._follow_health)

    @property
    def status(self) -> BalancerStatus:
        """Return the members' health and the listeners' counters, at most a second old."""
        listeners = {
            key: {name: count + self._earlier.get(key, Counter())[name] for name, count in counters.items()}
            for key, counters in self._seen.listeners.items()
        }
        members = {**self._seen.members, **{key: not reason for key, reason in self._own.items()}}
        reasons = {key: reason for key, reason in {**self._seen.reasons, **self._own}.items() if reason}
        return BalancerStatus(members, listeners, reasons)

    async def apply(self, wanted: Balancer) -> None:
        async with self._changing:
            self._wanted = wanted
            self._loaded_for = None
            version = version_of(haproxy.address_of(wanted))
            self._place.namespace.sysctl(checks.sysctls(port_device(wanted.interface.mac), version))
            self._watch_members(wanted)
            await self._read_statistics()
            await self._load_rules(wanted)
            self._place.namespace.sysctl({"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1})
            await self._load_haproxy(wanted)

    async def _follow_health(self) -> None:
        own: set[str] = set()
        while True:
            await trio.sleep(POLL_S)
            async with self._changing:
                if (wanted := self._wanted) is None:
                    continue
                try:
                    await self._read_statistics()
                    await self._load_rules(wanted)
                    if (now := _down(self._own)) != own:
                        own = now
                        await self._load_haproxy(wanted)
                except (HypervisorError, OSError) as error:
                    log.warning("a load balancer does not follow its members' health", id=wanted.id, reason=str(error))

    def _watch_members(self, wanted: Balancer) -> None:
        async def watch(scope: trio.CancelScope, check: HealthCheck, member: Member) -> None:
            with scope:
                await checks.watch(self._place.namespace, check, member, partial(self._own.__setitem__, member.id))

        checked = {
            (pool.check, member)
            for pool in wanted.pools
            if pool.check is not None and pool.check.kind in haproxy.OWN_CHECKS
            for member in pool.members
        }
        for key in self._watching.keys() - checked:
            self._watching.pop(key).cancel()
        for member_id in self._own.keys() - {member.id for _, member in checked}:
            del self._own[member_id]
        for key in checked - self._watching.keys():
            self._watching[key] = trio.CancelScope()
            self._place.nursery.start_soon(watch, self._watching[key], *key)

    async def _load_rules(self, wanted: Balancer) -> None:
        namespace, members = self._place.namespace, self.status.members
        udp = (member.id for pool in wanted.pools if pool.protocol == "UDP" for member in pool.members)
        if (down := {key for key in udp if not members.get(key, True)}) == self._loaded_for:
            return
        self._loaded_for = None
        await self._loader.load({rules.TABLE: await trio.to_thread.run_sync(rules.table, wanted, down)})
        targets = {
            (member.address, member.port, listener.port)
            for listener, pool in rules.udp_pools(wanted)
            for member in pool.members
            if member.id not in down
        }
        # A client that keeps sending would stay with its member for ever.
        for address, port, listener_port in self._targets - targets:
            flows = f"-f ipv{version_of(address)} -p udp --dport {listener_port} -r {address} --reply-port-src {port}"
            await namespace.run("conntrack", "-D", *flows.split(), check=False)
        self._targets = targets
        self._loaded_for = down

    async def _load_haproxy(self, wanted: Balancer) -> None:
        folder, jail, pid_file = self._daemon.folder, self._place.folder / "empty", self._place.folder / "haproxy.pid"
        files, description = haproxy.files(wanted, _down(self._own), folder, jail)
        if not files:
            await self._daemon.apply(None)
            return
        await trio.Path(jail).mkdir(exist_ok=True)
        is_known = description == self._description and self._daemon.runs
        self._description = ""
        is_new = not is_known and description not in await self._ask("show info")
        arguments = ("haproxy", "-W", "-db", "-q", "-p", str(pid_file), "-f", str(folder / haproxy.CONFIG_FILE))
        await self._daemon.apply(Program(arguments, pid_file, reloaded=files, reload_signal=signal.SIGUSR2))
        if is_new:
            await self._await_worker(description)
            for key, counters in self._seen.listeners.items():
                self._earlier.setdefault(key, Counter()).update({**counters, "active_connections": 0})
            self._seen = BalancerStatus(self._seen.members, reasons=self._seen.reasons)
        self._description = description

    async def _await_worker(self, description: str) -> None:
        """Wait until HAProxy runs the configuration with that description, and ask for the reload again if it does not.

        HAProxy keeps its old configuration without a word if it refuses the new one, or is busy with a reload.
        """
        with trio.move_on_after(LOAD_S_MAX):
            while True:
                with trio.move_on_after(POLL_S):
                    async for _ in polls(math.inf, 0.02):  # it sends no notice
                        if description in await self._ask("show info"):
                            return
                await self._place.namespace.run("haproxy", "-c", "-f", self._daemon.folder / haproxy.CONFIG_FILE)
                if description not in await self._ask("show info"):
                    self._daemon.send(signal.SIGUSR2)
        raise ProgramFailed(f"haproxy has not loaded its configuration in {LOAD_S_MAX:.0f} s")

    async def _read_statistics(self) -> None:
        """Update the members' health and the counters from HAProxy.

        A member keeps its state until a new worker has checked it.
        """
        now = haproxy.parse_statistics(await self._ask("show stat"))
        pools = self._wanted.pools if self._wanted else ()
        checked = {member.id for pool in pools if pool.check is not None for member in pool.members}
        members = {key: is_up for key, is_up in {**self._seen.members, **now.members}.items() if key in checked}
        reasons = {key: why for key, why in {**self._seen.reasons, **now.reasons}.items() if members.get(key) is False}
        self._seen = BalancerStatus(members, now.listeners, reasons)

    async def _ask(self, command: str) -> str:
        """Send a command to HAProxy, and return its answer; empty if it gives none."""
        if not self._daemon.runs:
            return ""
        with suppress(OSError), trio.move_on_after(POLL_S):
            with self._place.namespace.entered():
                connection = trio.socket.socket(socket.AF_UNIX)
            with connection:
                await connection.connect(f"\0{haproxy.STATS_SOCKET}".encode().ljust(_ABSTRACT_NAME_BYTES, b"\0"))
                await connection.send(f"{command}\n".encode())
                answer = bytearray()
                while piece := await connection.recv(1 << 16):
                    answer += piece
                return answer.decode(errors="replace") if answer.endswith(b"\n\n") else ""
        return ""


def _down(reasons: dict[str, str]) -> set[str]:
    return {key for key, reason in reasons.items() if reason}
