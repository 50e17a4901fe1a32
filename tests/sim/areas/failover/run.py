"""One run: servers on a host, one episode of faults with its own promise, then healing and the checks of all episodes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from scheduler.drivers.fencing import is_lost_host
from scheduler.errors import ServiceError
from scheduler.libvirt.calls import ring
from scheduler.libvirt.calls.disks import MakeDisk
from scheduler.libvirt.calls.servers import FinishVm, Power
from scheduler.libvirt.calls.takeover import Forget, TakeOver
from scheduler.libvirt.wire import Call
from scheduler.lifecycle.failover.forecast import forecast
from scheduler.pools.safety.disks import Safety, worst
from scheduler.records.types import ServerRecord, ServerState
from scheduler.requests.servers import DeleteServer, MigrateServer, ShowServer
from tests.sim.areas.failover.cloud import Cloud, model_cloud
from tests.sim.areas.failover.hosts import Host
from tests.sim.world import Violation, World

FAILOVER_S_MAX = 35.0
"""Of the 45 s that are promised, the rest is for real disks and QEMU."""
STALLED_S_MAX = 110.0
"""An idle guest pauses after 30 s. Its host then has a minute."""
SHORT = "room is short"
EMPTY = "a host without copies is lost"
AWAY = "a directory is away and a zone is lost"
TWO_ZONES = "copies are silent in two zones"
LOSSES: dict[str, Callable[[Host], None]] = {
    "loses power": partial(Host.kill, power_too=True),
    "has all processes killed": partial(Host.kill, power_too=False),
    "is frozen": lambda host: setattr(host, "is_frozen", True),
    "is cut off": lambda host: setattr(host, "side", host.name),
}
STALLS: dict[str, Callable[[Host], None]] = {
    "loses its disk service": Host.stop_disk_service,
    "loses its ring network": Host.cut_ring_network,
    "can't call other disk services": lambda host: setattr(host, "calls_out", False),
}
FURTHER = ("", "", "the same host", "directory", "disk service", "old hosts", "an old host")
"""What is wrong beside one directory."""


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
            while not (able := [host for host in hosts if 2 * sum(map(host.hears_store, hosts)) > len(hosts)]):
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

    async def _return_before_the_call(self) -> None:
        """The victim returns while a target has not served a takeover. Other targets have served theirs by then."""
        await trio.sleep(1)
        epochs = {key: disk.epoch for key, disk in self.site.disks.items()}
        self.victim.heal()
        await trio.sleep(self.random.uniform(5, 20))
        await self.heal(60)
        await trio.sleep(5)
        is_taken = epochs != {key: disk.epoch for key, disk in self.site.disks.items()}
        if is_taken or (self.site.starts and not any(epochs.values())):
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
        await self._return_before_the_call()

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

    def _stall(self, host: Host) -> str:
        how = self.world.choice("stall", self.random.choice(list(STALLS)))
        self.world.note(f"{host.name} {how}")
        self.world.counts[f"fault: a host {how}"] += 1
        STALLS[how](host)
        return how

    async def lasting_stall(self) -> None:
        """The agent answers. The old guests are gone before the new ones start, and one that must stay can resume."""
        await self.cloud.create("never", self.victim, restart="never")
        await self._settle()
        self._stall(self.victim)
        for host in self.site.hosts if self.victim.takes_calls is self.victim.calls_out else [self.victim]:
            host.is_old = self.random.random() < 0.3
        await self.cloud.until_running(STALLED_S_MAX, *self.wanted)
        left = [self.victim.vms[key].name for key in self.victim.guests]
        if (self.site.starts, left) != (["early", "late"], ["never"]):
            raise Violation(f"the starts were {self.site.starts}, and {left} stayed")
        self.wanted.add("never")

    async def passing_stall(self) -> None:
        """The guests keep their memory."""
        for _ in range(2):
            self._stall(self.victim)
            await trio.sleep(self.random.uniform(40, 58))
            self.victim.heal()
            await trio.sleep(5)
        await self._require_no_restart()

    async def stopped_service(self) -> None:
        """An operator has stopped it. When it is back, its network may need a while too."""
        self.victim.stop_disk_service(in_order=True)
        await trio.sleep(STALLED_S_MAX)
        self.victim.heal()
        self.victim.calls_out = False
        await trio.sleep(self.random.uniform(10, 40))
        await self._require_no_restart()

    async def general_ring_cut(self) -> None:
        """All agents answer. The hosts return within a minute."""
        for host in self.site.hosts:
            host.cut_ring_network()
        await trio.sleep(self.random.uniform(70, 90))
        for host in self.others:
            host.heal()
        await trio.sleep(self.random.uniform(10, 50))
        await self._require_no_restart()

    async def unheard_service(self) -> None:
        """No host hears the disk service, but its own calls get out. So its guests work."""
        self.victim.takes_calls = False
        await trio.sleep(STALLED_S_MAX)
        await self._require_no_restart()

    async def late_rescue(self) -> None:
        """The target serves the call when the stalled guests have resumed."""

        def hang(host: Host, call: Call) -> None:
            if isinstance(call, TakeOver) and not hung:
                hung.append(host)
                host.is_agent_hung = True

        hung: list[Host] = []
        self.site.strike = hang
        self._stall(self.victim)
        await self.cloud.until_none(STALLED_S_MAX, lambda: [] if hung else ["no TakeOver"])
        await self._return_before_the_call()

    async def troubled_rescue(self) -> None:
        """The stalled host, the target or the controller fails during the takeover."""
        self._stall(self.victim)
        await trio.sleep(55)
        kind = self.random.choice((TakeOver, ring.ChangeRingDisk, Forget, Power))
        seen: list[Host] = []

        def strike(host: Host, call: Call) -> None:
            if isinstance(call, kind) and not seen:
                seen.append(host)
                self.random.choice((self._lose, self._stall, lambda _: self._replace_controller()))(host)

        self.site.strike = strike
        await self.cloud.until_none(60, lambda: [] if seen else [f"no {kind.__name__}"])
        await trio.sleep(self.random.uniform(0, 25))
        self.random.choice((self.victim, seen[0])).heal()
        await self.cloud.until_running(240, *self.wanted)

    async def _unmount_unrelated(self) -> Host:
        """Unmount the directory with the fewest of the victim's copies. It has a copy of another server's disk."""
        copies = [sr for disk in self.site.disks.values() for sr in disk.copies]
        candidates = [host for host in self.others if host.zone != self.victim.zone]
        host = min(candidates, key=lambda host: copies.count(host.sr))
        await self.cloud.create("unrelated", host)
        await self._settle()
        self.world.note(f"{host.name} has its directory unmounted")
        host.is_mounted = False
        return host

    async def foreseen_loss(self) -> None:
        """A directory is away, and perhaps more. What `zone lose` and `server show` then say comes true."""
        away = await self._unmount_unrelated()
        further = self.random.choice([host for host in self.others if host is not away])
        match self.world.choice("further", self.random.choice(FURTHER)):
            case "the same host":
                away.stop_disk_service()
            case "directory":
                further.is_mounted = False
            case "disk service":
                further.stop_disk_service()
            case "old hosts":
                for host in self.others:
                    host.is_old = True
            case "an old host":
                further.is_old = True
        await trio.sleep(self.random.uniform(12, 20))
        lost = [host for host in self.site.hosts if host.zone == self.victim.zone]
        restarting, safe = await self._foresee(lost)
        self.world.note(f"foreseen to restart: {sorted(restarting)}; safe: {sorted(safe)}")
        self.world.counts["servers that were foreseen to restart"] += len(restarting)
        self.world.counts["servers that were foreseen to stay"] += len(self.wanted - restarting)
        for host in lost:
            self._lose(host, "loses power")
        await self.cloud.until_running(FAILOVER_S_MAX + 10, *restarting)
        await trio.sleep(FAILOVER_S_MAX if restarting != self.wanted else 0)
        if unforeseen := self.wanted.intersection(self.site.starts) - restarting:
            raise Violation(f"{sorted(unforeseen)} restarted against the forecast")
        for disk in self.site.disks.values():
            is_usable = any(host.copies_of(disk).has_majority for host in self.site.hosts)
            if disk.user in safe and not is_usable:
                raise Violation(f"disk {disk.name} was called safe, and has no majority without one zone")

    async def _foresee(self, lost: list[Host]) -> tuple[set[str], set[str]]:
        """Return the names of the wanted servers that would restart, and the ids of those called safe."""
        await self.cloud.controller.refresher.poll()
        plan = await forecast(self.cloud.controller.tools, {host.uuid for host in lost})
        shown = {name: (await self.cloud.ask(ShowServer(name, "demo")))[0] for name in sorted(self.wanted)}
        restarting = {name for name, each in shown.items() if each.record.id in plan.targets}
        safe = {each.record.id for each in shown.values() if worst(each.disk_safety).state is Safety.SAFE}
        return restarting, safe

    async def two_silent_zones(self) -> None:
        """Disks whose own copies answer go on: they fail over, and new ones are made. A deletion misses no disk."""
        await self._unmount_unrelated()
        self._lose(self.victim, "loses power")
        await trio.sleep(25)
        if self.random.random() < 0.5:
            self.wanted.remove("late")
            await self.cloud.ask(DeleteServer("late", "demo"))
        awake = [host for host in self.others if host.is_mounted]
        stuck = {disk.user for disk in self.site.disks.values() if not awake[0].copies_of(disk).has_majority}
        unaffected = {vm.name for key, vm in self.victim.vms.items() if key not in stuck}
        await self.cloud.until_running(FAILOVER_S_MAX, *unaffected & self.wanted)
        self.wanted.add("new")
        try:
            await self.cloud.create("new", self.random.choice(awake))
        except ServiceError as error:
            raise Violation(f"no server can be created: {error}") from error
        await self.cloud.until_running(30, "new")

    async def empty_host(self) -> None:
        """Its directory leaves the ring's configuration at once. A build on it must still learn that it is lost."""
        copies = [sr for disk in self.site.disks.values() for sr in disk.copies]
        host = min(self.site.hosts, key=lambda host: copies.count(host.sr))
        await self.cloud.create("new", host)
        await self._strike(MakeDisk)
        await trio.sleep(FAILOVER_S_MAX)
        if not is_lost_host(self.cloud.controller.tools.pools.hypervisor("hosts"), host.uuid):
            raise Violation(f"{host.name} does not count as lost: {self.cloud.controller.failover.losses()}")
        await self.cloud.until_none(120, self.cloud.open_tasks)
        await self.cloud.ask(DeleteServer("new", "demo"))

    async def heal(self, limit_s: float) -> None:
        """Each server is then on one host, as its record, its claim and its disks say."""
        self.world.note("all heals")
        for host in self.site.hosts:
            host.heal()
        await self.cloud.until_none(limit_s, lambda: self.cloud.open_tasks() or self._differences())

    def _differences(self) -> list[str]:
        running, database = self.site.running(), self.cloud.database
        found = [f"{name} is down" for name in sorted(self.wanted - running.keys())]
        recorded = {server.id for server in database.records(ServerRecord)}
        found += [f"disk {disk.name} is left over" for disk in self.site.disks.values() if disk.user not in recorded]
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
    EMPTY: Episodes.empty_host,
    "guests stall for good": Episodes.lasting_stall,
    "guests stall for a while": Episodes.passing_stall,
    "a disk service is stopped in order": Episodes.stopped_service,
    "the ring's network fails everywhere": Episodes.general_ring_cut,
    "a disk service takes no calls": Episodes.unheard_service,
    "guests resume before their takeover": Episodes.late_rescue,
    "something fails while stalled guests leave": Episodes.troubled_rescue,
    AWAY: Episodes.foreseen_loss,
    TWO_ZONES: Episodes.two_silent_zones,
}
MORE_ZONES = {
    SHORT: ((),),
    EMPTY: ((3, 3),),
    AWAY: ((), (4,), (4, 5), (4, 5), (1, 2, 3), (1, 2, 3)),
    TWO_ZONES: ((4, 5), (1, 2, 3)),
}
"""For the episodes that need certain clusters: the zones of the hosts after the third."""


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """See `Area.main`. An episode takes as long as it needs."""
    random = world.stream("shape")
    name = random.choice(kinds or list(EPISODES))
    choices = MORE_ZONES.get(name, ((), (), (), (3,), (4, 5)))
    zones = (1, 2, 3, *world.choice("more zones", random.choice(choices)))
    world.note(f"seed {world.seed}: zones {zones}, {name}")
    async with model_cloud(world, zones, 2 if name == SHORT else 4) as cloud:
        episodes = Episodes(cloud)
        await episodes.prepare()
        if kinds is not None:
            world.counts[f"fault: {name}"] += 1
            await EPISODES[name](episodes)
        await episodes.heal(min(heal_s, 150))
