"""One run: servers on a host, one episode of faults with its own promise, then healing and the checks of all episodes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from scheduler.libvirt.calls import ring
from scheduler.libvirt.calls.disks import MakeDisk
from scheduler.libvirt.calls.servers import FinishVm, Power
from scheduler.libvirt.calls.takeover import TakeOver
from scheduler.libvirt.wire import Call
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.servers import DeleteServer, MigrateServer
from tests.sim.areas.failover.cloud import Cloud, model_cloud
from tests.sim.areas.failover.hosts import Host
from tests.sim.world import Violation, World

FAILOVER_S_MAX = 35.0
"""Of the 45 s that are promised, the rest is for real disks and QEMU."""
SHORT = "room is short"
LOSSES: dict[str, Callable[[Host], None]] = {
    "loses power": partial(Host.kill, power_too=True),
    "has all processes killed": partial(Host.kill, power_too=False),
    "is frozen": lambda host: setattr(host, "is_frozen", True),
    "is cut off": lambda host: setattr(host, "side", host.name),
}


class Episodes:
    """`victim` has the servers `early` and `late`, named for their start order."""

    def __init__(self, cloud: Cloud) -> None:
        self.cloud, self.site, self.world = cloud, cloud.site, cloud.world
        self.random = cloud.world.stream("faults")
        self.victim = self.random.choice(self.site.hosts)
        self.others = [host for host in self.site.hosts if host is not self.victim]
        self.wanted = {"early", "late"}
        """The servers that must run in the end."""
        self._has_controller = True

    async def prepare(self) -> None:
        for name, order in self.random.sample([("early", 1), ("late", 2)], 2):
            await self.cloud.create(name, self.victim, order, config_drive=self.random.random() < 0.5)
        await self._settle()

    async def _settle(self) -> None:
        await self.cloud.until_none(30, self.cloud.open_tasks)
        await trio.sleep(self.random.uniform(0, 2))
        self.site.starts.clear()

    def _lose(self, host: Host, how: str = "") -> None:
        how = how or self.world.choice("loss", self.random.choice(list(LOSSES)))
        self.world.note(f"{host.name} {how}")
        self.world.counts[f"fault: a host {how}"] += 1
        LOSSES[how](host)
        if host is self.cloud.home:
            self._replace_controller()

    def _replace_controller(self) -> None:
        async def take_over() -> None:
            await trio.sleep(self.random.uniform(15, 22))
            hosts = self.site.hosts
            while not (able := [host for host in hosts if 2 * sum(map(host.hears, hosts)) > len(hosts)]):
                await trio.sleep(1)
            self._has_controller = True
            await self.cloud.start_controller(self.random.choice(able))

        if self._has_controller:
            self._has_controller = False
            self.cloud.stop_controller()
            self.cloud.nursery.start_soon(take_over)

    async def _strike(self, kind: type[Call], skipped: int = 0, how: str = "") -> Host:
        """Lose the host that gets to such a call."""
        seen = []

        def strike(host: Host, call: Call) -> None:
            if isinstance(call, kind):
                seen.append(host)
                if len(seen) == skipped + 1:
                    self._lose(host, how)

        self.site.strike = strike
        await self.cloud.until_none(60, lambda: [f"no {kind.__name__}"] * (len(seen) <= skipped))
        return seen[skipped]

    async def _require_no_restart(self) -> None:
        await self.heal(60)
        await trio.sleep(5)
        if self.site.starts or any(disk.epoch for disk in self.site.disks.values()):
            raise Violation(f"healthy servers were taken over, and {self.site.starts} restarted")

    async def loss(self) -> None:
        await self.cloud.create("never", self.victim, restart="never")
        await self._settle()
        self._lose(self.victim)
        await self.cloud.until_running(FAILOVER_S_MAX, *self.wanted)
        if self.site.starts != ["early", "late"]:
            raise Violation(f"the starts were {self.site.starts}")

    async def short_room(self) -> None:
        for number, host in enumerate((self.others * 2)[1:]):
            await self.cloud.create(f"filler{number}", host)
        await self._settle()
        self._lose(self.victim)
        await self.cloud.until_running(FAILOVER_S_MAX, "early")
        await self.cloud.ask(DeleteServer("filler0", "demo"))
        await self.cloud.until_running(30, "late")

    async def silent_agent(self) -> None:
        setattr(self.victim, self.random.choice(("is_agent_hung", "is_hidden")), True)
        await trio.sleep(40)
        await self._require_no_restart()

    async def upgrade(self) -> None:
        """The last host to stop may have had nobody to tell."""
        earlier = self.others if self.world.choice("all stop", self.random.random() < 0.5) else []
        for host in (*earlier, self.victim):
            host.stop_services(in_order=True)
            await trio.sleep(self.random.uniform(0, 3))
        for host in self.others:
            host.heal()
        await self.cloud.start_controller(self.others[0])
        await trio.sleep(30)
        if self.site.starts or self.random.random() < 0.5:
            await self._require_no_restart()
        else:
            self._lose(self.victim, "loses power")
            await self.cloud.until_running(FAILOVER_S_MAX, *self.wanted)

    async def general_cut(self) -> None:
        """The controller keeps running, as with PostgreSQL. The hosts return within a few seconds."""
        for host in self.site.hosts:
            host.side = host.name
        await trio.sleep(self.random.uniform(25, 35))
        for host in self.others:
            host.heal()
        await trio.sleep(self.random.uniform(5, 12))
        await self._require_no_restart()

    async def blackout(self) -> None:
        for host in self.site.hosts:
            self._lose(host, "loses power")
        for host in self.random.choice((self.others, self.random.sample(self.site.hosts, len(self.others)))):
            await trio.sleep(self.random.uniform(0, 12))
            host.heal()
        await self.cloud.until_running(60, *self.wanted)

    async def second_loss(self) -> None:
        """The target fails during the takeover. Then one of the two hosts returns."""
        self._lose(self.victim)
        kind = self.random.choice((TakeOver, ring.ChangeRingDisk, ring.FindRingDisk, Power))
        target = await self._strike(kind, self.random.randrange(6 if kind is ring.FindRingDisk else 2))
        await trio.sleep(self.random.uniform(0, 25))
        self.random.choice((self.victim, target)).heal()
        await self.cloud.until_running(150, *self.wanted)

    async def late_takeover(self) -> None:
        """The target serves the call when the server's host has long been back."""
        self._lose(self.victim, "is cut off")
        await self._strike(TakeOver, how="is frozen")
        self.victim.heal()
        await trio.sleep(self.random.uniform(5, 20))
        await self._require_no_restart()

    async def short_loss(self) -> None:
        """The host returns, or the controller is replaced, at about the time of the takeover."""
        self._lose(self.victim)
        await trio.sleep(self.random.uniform(14, 24))
        if self.random.random() < 0.5:
            self._replace_controller()
            await trio.sleep(self.random.uniform(0, 30))

    async def migration(self) -> None:
        await self.cloud.ask(MigrateServer("early", "demo"))
        await trio.sleep(self.random.uniform(0, 3.5))
        self._lose(self.random.choice([host for host in self.site.hosts if host.vms]))
        await trio.sleep(5)
        await self.cloud.until_running(90, *self.wanted)

    async def build(self) -> None:
        self.wanted.add("new")
        self.cloud.database.create("new", flavor="one", storage="ring")
        await self._strike(self.random.choice((MakeDisk, FinishVm, Power)))
        await self.cloud.until_running(120, *self.wanted)

    async def heal(self, limit_s: float) -> None:
        """Each server is then on one host, as its record, its claim and its disks say."""
        self.world.note("all heals")
        for host in self.site.hosts:
            host.heal()
        await self.cloud.until_none(limit_s, lambda: self.cloud.open_tasks() or self._differences())

    def _differences(self) -> list[str]:
        running, database = self.site.running(), self.cloud.database
        found = [f"{name} is down" for name in sorted(self.wanted - running.keys())]
        for server in database.records(ServerRecord):
            homes = [host.uuid for host in self.site.hosts if server.id in host.vms]
            claimed = [claim.host.host_id for claim in database.claims.of(server.id)]
            holders = sorted({disk.holder for disk in self.site.disks.values() if disk.user == server.id})
            if not homes == claimed == holders == [server.host_id]:
                found.append(f"{server.name} is on {homes}, claims {claimed}, and has its disks on {holders}")
            if (server.state is ServerState.ACTIVE) != (server.name in running):
                found.append(f"{server.name} is recorded as {server.state.value}")
        return found


EPISODES = {
    "a host is lost": Episodes.loss,
    SHORT: Episodes.short_room,
    "only an agent is silent": Episodes.silent_agent,
    "services are stopped in order": Episodes.upgrade,
    "all hosts are cut off": Episodes.general_cut,
    "all hosts lose power": Episodes.blackout,
    "the target is lost too": Episodes.second_loss,
    "a takeover is served late": Episodes.late_takeover,
    "a host returns during the takeover": Episodes.short_loss,
    "a host is lost during a migration": Episodes.migration,
    "a host is lost during a build": Episodes.build,
}


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`. An episode takes as long as it needs."""
    random = world.stream("shape")
    name = random.choice(kinds or list(EPISODES))
    more = world.choice("more zones", random.choice(((), (), (), (3,), (4, 5))))
    zones = (1, 2, 3) if name == SHORT else (1, 2, 3, *more)
    world.note(f"seed {world.seed}: zones {zones}, {name}")
    async with model_cloud(world, zones, 2 if name == SHORT else 4) as cloud:
        episodes = Episodes(cloud)
        await episodes.prepare()
        if kinds is not None:
            world.counts[f"fault: {name}"] += 1
            await EPISODES[name](episodes)
        await episodes.heal(min(heal_s, 150))
