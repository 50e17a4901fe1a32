"""One run: a cluster begins, operators and faults strike its nodes at once, and then it must heal."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from random import Random

import trio

from proxy.store.encryption.recovery_key import RecoveryKey
from ringstead.node.keys.rotation import Order
from ringstead.node.record import Record
from ringstead.node.registry import RECORD
from tests.sim.areas.rotation.commands import Operator, Removal
from tests.sim.areas.rotation.data import ENCRYPTIONS, KMS_KEY, Data
from tests.sim.areas.rotation.healing import Healing
from tests.sim.areas.rotation.nodes import IDENTITY, KEYS, Folder, Node, Process
from tests.sim.areas.rotation.site import Site, some
from tests.sim.areas.rotation.store import Store
from tests.sim.world import World, grid

CLIENT_COUNT = 3
PAUSE_S = 5.0
NODES_MIN, NODES_MAX = 2, 6
THIEVES_MAX = 3
GRACES_S = (0, 0, 15, 40)
SKEWS_S = (-3e7, -61, 61, 3e7)


async def run(world: World, busy_s: float, kinds: tuple[str, ...] | None, heal_s: float) -> None:
    """Run one seed. `kinds` are names of `Workload.events`; if it is empty the seed draws some, and None means none."""
    with ExitStack() as stack:
        async with trio.open_nursery() as nursery:
            await Workload(Site(world, stack, nursery), world.stream("workload"), kinds).run(busy_s)
            nursery.cancel_scope.cancel()


class Workload:
    """Each client is an operator, or bad luck."""

    def __init__(self, site: Site, random: Random, kinds: tuple[str, ...] | None) -> None:
        self.events: dict[str, tuple[int, Callable[[Random], Awaitable[None]]]] = {
            "join": (2, self._join),
            "leave": (1, self._leave),
            "theft": (1, self._theft),
            "break-in": (2, self._break_in),
            "put back": (2, self._put_back),
            "restore": (1, self._restore),
            "maintenance": (1, self._maintenance),
            "crash": (4, self._crash),
            "cut": (4, self._cut),
            "outage": (1, self._outage),
            "clock": (1, self._set_clock),
            "finish": (1, self._finish),
        }
        """What may happen beside rotations, with its weight."""
        self._world = site.world
        self._has_faults = kinds is not None
        self._kinds = () if kinds is None else kinds or [name for name in self.events if random.random() < 0.6]
        self._is_stopping = False
        choice = self._world.choice
        self._random = random
        self._site = site
        self._operator = Operator(self._site, self._world.stream("operator"))
        self._data = Data(self._site)
        self._recovery_key = RecoveryKey(random.randbytes(20))
        self._is_upgraded = choice("is_upgraded", random.random() < 0.35)
        self._loses_site = choice("loses_site", random.random() < 0.3)
        self._backups: list[dict[Node, Folder]] = []

    async def run(self, busy_s: float) -> None:
        """Begin, work under faults for so long, and heal. Raises Violation."""
        await self._begin()
        self._site.links.is_faulty = self._has_faults
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._work, self._world.stream("data"))
            for number in range(CLIENT_COUNT):
                nursery.start_soon(self._client, self._world.stream(f"client {number}"))
            await trio.sleep(busy_s)
            self._is_stopping, self._site.links.is_faulty = True, False
        self._world.note("all heals")
        healing = Healing(self._site, self._operator, self._data, self._random)
        await healing.run()
        if self._loses_site:
            await healing.lose_site(self._backups, self._recovery_key)

    async def _begin(self) -> None:
        """Found a cluster, or start one of an earlier release that is upgraded."""
        count, site = self._random.choice((3, 3, 4, 5)), self._site
        record = Record(3)
        for _ in range(count if self._is_upgraded else 1):
            record = record.with_node(self._operator.new_place(), ())
        site.devices.versions[RECORD].append(record.dumps())
        folder = {KEYS: self._random.randbytes(32).hex()}
        first, *_ = [site.add(member, folder) for member in record.members]
        if self._is_upgraded:
            finished_s = self._world.now_s + self._random.uniform(2, 30)
            site.format_5_s = {number: finished_s + self._random.uniform(0, 8) for number in range(1, 20)}
        else:
            with Process(first).acting():
                first.files.begin_list()
                first.files.change(lambda known: known.with_nodes(known.following(record).nodes.closed()))
            site.checks.forced.clear()
            for _ in range(count - 1):
                assert await self._operator.join(first)
        await Process(first).run(partial(self._fill_store, Store(site.devices, first)))

    async def _fill_store(self, store: Store) -> None:
        await store.keys.create(KMS_KEY)
        await store.keys.set_site_key(self._recovery_key.site_key(self._random.randbytes(16)), replaces=None)

    async def _work(self, random: Random) -> None:
        """Seal and encrypt on any node, and copy all folders now and then."""
        async with trio.open_nursery() as nursery:
            while not self._is_stopping:
                if random.random() < 0.15 or not self._backups:
                    self._backups.append({node: node.folder() for node in self._site.rightful})
                if node := some(random, [node for node in self._site.rightful if node.agent]):
                    self._data.seal(node)
                    if random.random() < 0.4:
                        nursery.start_soon(self._data.put, node, random.choice(ENCRYPTIONS))
                await trio.sleep(grid(random.uniform(0.1, 2.0)))

    async def _client(self, random: Random) -> None:
        usual = [(5, self._rotate), (5, self._go_on), (4, self._admit)]
        weights, actions = zip(*usual, *(self.events[name] for name in self._kinds), strict=True)
        while True:
            await trio.sleep(grid(random.expovariate(1 / PAUSE_S)))
            if self._is_stopping:
                return
            await random.choices(actions, weights)[0](random)

    # ---------------------------------------------------------------------------------------------------------- commands

    def _trusted(self) -> list[Node]:
        return [node for node in self._site.rightful if not self._operator.awaits_revocation(node)]

    def _shell(self, random: Random) -> Node | None:
        """Return a node on which the operator may type a command."""
        return some(random, [node for node in self._trusted() if node.agent and not node.is_refused])

    async def _rotate(self, random: Random) -> None:
        """Rotate on one node, or on two at once."""
        async with trio.open_nursery() as nursery:
            for _ in range(random.choice((1, 1, 2))):
                without = [node.number for node in self._site.rightful if not node.is_on and random.random() < 0.5]
                if node := self._shell(random):
                    nursery.start_soon(self._operator.rotate, node, Order(random.choice(GRACES_S), without))

    async def _finish(self, random: Random) -> None:
        if node := self._shell(random):
            await self._operator.finish(node)

    async def _join(self, random: Random) -> None:
        if len(self._site.rightful) < NODES_MAX and (node := self._shell(random)):
            await self._operator.join(node)

    async def _go_on(self, random: Random) -> None:
        if self._operator.unfinished and (node := self._shell(random)):
            await self._operator.go_on(node, random.choice(self._operator.unfinished))

    async def _admit(self, random: Random) -> None:
        node = some(random, [node for node in self._trusted() if node.excuse and node.is_refused])
        if node and (on := self._shell(random)):
            await self._operator.admit(on, node)

    async def _maintenance(self, random: Random) -> None:
        node, on = random.choice(self._site.rightful), self._shell(random)
        if on and await self._operator.set_maintenance(on, frozenset({node.number})):
            self._stop(node, random.uniform(10, 60))

    # ------------------------------------------------------------------------------------------------------------ losses

    def _victim(self, random: Random) -> Node | None:
        """Return a node whose folder the cluster can do without."""
        node = some(random, self._trusted())
        others = [other for other in self._trusted() if other is not node]
        if node and len(others) >= NODES_MIN and self._site.can_spare(node, others):
            return node
        return None

    def _lose(self, lost: Node, what: str) -> None:
        """Note the loss of a folder. It may have been the only link between a new node and those that were away."""
        self._note(f"{what}: {lost}")
        others = [node for node in self._trusted() if node is not lost]
        closed = [node for node in others if node.nodes is not None and node.nodes.is_closed]
        for node in others:
            if lost.lists(node) and not all(other.lists(node) for other in closed):
                node.excuse = f"{lost} was lost before all others had heard of its key"

    def _steal(self, random: Random, what: str, *, is_copy: bool = False) -> Node | None:
        """Give a thief the folder of a node that the others accept, and return that node."""
        node = self._victim(random)
        if node is None or not node.certificate or len(self._site.checks.thieves) >= THIEVES_MAX:
            return None
        if node.excuse and not all(other.lists(node) for other in self._trusted()):
            return None
        self._lose(node, what)
        self._site.steal(node, is_copy=is_copy)
        return node

    async def _leave(self, random: Random) -> None:
        if node := self._steal(random, "a node is discarded"):
            kind = random.choice(("leave", "leave --dead", "replace"))
            self._operator.unfinished.append(Removal(kind, node.member.place, node.number))
            await self._go_on(random)

    async def _theft(self, random: Random) -> None:
        if node := self._steal(random, "a node is stolen"):
            self._operator.unfinished.append(Removal("revoke", node.member.place, node.number))
            await self._go_on(random)
            kind = random.choice(("leave --dead", "replace"))
            self._operator.unfinished.append(Removal(kind, node.member.place, node.number))

    async def _break_in(self, random: Random) -> None:
        if node := self._steal(random, "a folder is copied", is_copy=True):
            node.excuse = "it was revoked"
            self._operator.unfinished.append(Removal("revoke", node.member.place, node.number))
            await self._go_on(random)

    async def _put_back(self, random: Random) -> None:
        self._go_back(random, "a folder is put back", keeps_identity=True)

    async def _restore(self, random: Random) -> None:
        self._go_back(random, "a node is restored", keeps_identity=False)

    def _go_back(self, random: Random, what: str, *, keeps_identity: bool) -> None:
        node = self._victim(random)
        folders = [backup[node] for backup in self._backups if node in backup]
        if node is None or not folders:
            return
        folder, certificate = random.choice(folders), node.certificate
        self._lose(node, what)
        self._site.replace_folder(node, {name: folder[name] for name in folder if keeps_identity or name != IDENTITY})
        if node.certificate != certificate:
            node.excuse = "it has lost its key"
            self._site.checks.condemned.add(node.number)

    # ------------------------------------------------------------------------------------------------------------ faults

    def _note(self, fault: str) -> None:
        self._world.note(f"     {fault}")
        self._world.counts[f"fault: {fault.partition(':')[0]}"] += 1

    def _stop(self, node: Node, seconds: float) -> None:
        if not self._is_stopping:
            self._note(f"a node is down: {node} for {seconds:.1f} s")
            node.is_on = False
            node.crash()
            self._world.timeline.at(self._world.now_s + seconds, setattr, node, "is_on", True)

    async def _crash(self, random: Random) -> None:
        node = random.choice(self._site.all)
        if random.random() < 0.5:
            self._stop(node, random.uniform(0, random.choice((5, 30, 120))))
        else:
            node.writes_to_live = random.randrange(4)
            self._note(f"a node will die between writes: {node}")

    async def _outage(self, random: Random) -> None:
        seconds = random.uniform(1, 30)
        self._note(f"the store is down: for {seconds:.1f} s")
        self._site.devices.down_until_s = self._world.now_s + seconds

    async def _set_clock(self, random: Random) -> None:
        """Make a clock wrong. No two are wrong in the same way, so a majority that agrees is right."""
        node = random.choice(self._site.rightful)
        skew_s = random.choice(SKEWS_S) * node.number
        node.skew_us = int(skew_s * 1e6)
        self._note(f"a clock jumps: {node} by {skew_s} s")

    async def _cut(self, random: Random) -> None:
        nodes, cuts = self._site.all, self._site.links.cuts
        side = random.sample(nodes, random.randint(1, len(nodes) - 1))
        links = [(one, other) for one in side for other in nodes if other not in side]
        is_mutual, seconds = random.random() < 0.6, random.uniform(1, 50)
        links += [(other, one) for one, other in links if is_mutual]
        self._note(f"nodes are cut off {'both ways' if is_mutual else 'one way'}: {side} for {seconds:.1f} s")
        cuts += links
        for link in links:
            self._world.timeline.at(self._world.now_s + seconds, self._site.links.mend, link)
