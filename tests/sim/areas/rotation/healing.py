"""After the faults: the operator does only what the product tells, and all nodes must end level. Raises Violation."""

from __future__ import annotations

import math
from random import Random

import trio

from proxy.store.encryption.recovery_key import RecoveryKey
from proxy.store.listings.containers import CACHE_S
from ringstead.node.keys.rotation import Order
from ringstead.settings.key_generations import Stage
from tests.sim.areas.rotation.commands import Operator
from tests.sim.areas.rotation.data import ENCRYPTIONS, Data, accepts_token
from tests.sim.areas.rotation.nodes import IDENTITY, KEYS, Folder, Node
from tests.sim.areas.rotation.site import Site
from tests.sim.world import Violation, grid

AGENTS_S = 60
"""How long the agents get to level the nodes by themselves."""
ROUNDS_MAX = 8


class Healing:
    """The end of one run."""

    def __init__(self, site: Site, operator: Operator, data: Data, random: Random) -> None:
        self._site = site
        self._operator = operator
        self._data = data
        self._random = random

    async def run(self) -> None:
        """Mend everything, finish what was begun, and check the nodes, the data and the thieves."""
        site = self._site
        site.links.cuts.clear()
        for node in site.all:
            node.is_on, node.writes_to_live, node.skew_us = True, math.inf, 0
        await self._settle()
        await self._rotate_if_told()
        await trio.sleep(CACHE_S)
        for node in site.rightful:
            self._data.seal(node)
            await self._data.put(node, self._random.choice(ENCRYPTIONS))
        await self._data.check(site.rightful)
        self._check_thieves()

    async def lose_site(self, backups: list[dict[Node, Folder]], recovery_key: RecoveryKey) -> None:
        """Restore all nodes from one backup and the data disks. Those of a recent backup must find each other alone."""
        site, nodes = self._site, self._site.rightful
        backup = {node: node.folder() for node in nodes}
        older = [each for each in backups if set(nodes) <= set(each)]
        is_old = bool(older) and self._random.random() < 0.5
        if is_old:
            backup = self._random.choice(older)
        elif self._random.random() < 0.7:
            await self._rotate(Order(0))
            self._data.seal(nodes[0])
            await self._data.put(nodes[0], ENCRYPTIONS[0])
        site.world.note(
            f"     all system disks are lost, and restored from {'an old' if is_old else 'a recent'} backup"
        )
        site.world.counts["fault: a site is restored"] += 1
        site.checks.forced.clear()
        for node in nodes:
            node.is_on, node.excuse = False, "its backup is old" if is_old else ""
            site.checks.condemned.add(node.number)
            own = {name: text for name, text in backup[node].items() if name != IDENTITY}
            site.replace_folder(node, {**own, KEYS: backup[nodes[0]][KEYS]})  # a backup has only its maker's keys
        for node in self._random.sample(nodes, len(nodes)):
            node.is_on = True
            await trio.sleep(grid(self._random.uniform(3.5, 10)))
        on = self._random.choice(nodes)
        if not await self._operator.restore_keys(on, recovery_key):
            await self._settle()
            if not await self._operator.restore_keys(on, recovery_key):
                raise Violation("the deposited keys can't be restored")
        await self._settle()
        await self._data.check(site.rightful)

    async def _settle(self) -> None:
        """Repeat the unfinished commands and admit nodes, until all are level."""
        operator = self._operator
        for _ in range(ROUNDS_MAX):
            had_orders = bool(operator.unfinished)
            for order in list(operator.unfinished):
                await operator.go_on(self._best_node(), order)
            if not await self._wait_until_level() and not operator.unfinished:
                return
            if operator.unfinished or not had_orders:
                await self._admit_the_refused()
        raise Violation(f"the nodes stay apart: {self._difference()}; unfinished: {operator.unfinished}")

    async def _wait_until_level(self) -> str:
        """Give the agents their time. Returns what still differs."""
        for _ in range(AGENTS_S):
            await trio.sleep(1.0)
            if not self._difference():
                break
        return self._difference()

    def _difference(self) -> str:
        """Return how the rightful nodes differ from each other or from the truth; empty if they don't."""
        nodes = self._site.rightful
        certificates = {node.number: node.certificate for node in nodes}
        for node in nodes:
            if node.agent is None or node.nodes is None or not node.nodes.is_closed:
                return f"{node} does not run with a closed list"
            if node.nodes.certificates != certificates:
                numbers = {number for number, _ in node.nodes.certificates.items() ^ certificates.items()}
                return f"the list of {node} is wrong about {sorted(numbers)}"
            if node.generations != nodes[0].generations:
                return f"{node} and {nodes[0]} have different keys"
            if node.is_refused:
                return f"{node} still says that it is refused"
        return ""

    def _best_node(self) -> Node:
        """Return the node that most others accept, among those that are not to be revoked."""
        nodes = [node for node in self._site.rightful if not self._operator.awaits_revocation(node)]
        return max(nodes, key=lambda node: (sum(other.lists(node) for other in nodes), not self._excuse(node)))

    async def _admit_the_refused(self) -> None:
        on = self._best_node()
        nodes = [node for node in self._site.rightful if not self._operator.awaits_revocation(node)]
        apart = [node for node in nodes if not (on.lists(node) and node.lists(on))]
        excused = [node for node in apart if self._excuse(node) or self._excuse(on)]
        if apart and not excused and not self._operator.unfinished:
            raise Violation(f"{apart} need `node admit` on {on}, though nothing has happened to them")
        for node in excused:
            await self._operator.admit(on, node)

    def _excuse(self, node: Node) -> str:
        """Return why this node may need `node admit`; empty if it must not."""
        if any(not nodes.lists(node.certificate) for nodes in self._site.checks.forced):
            return "a command has closed the list without it"
        is_closed = node.nodes is not None and node.nodes.is_closed
        if is_closed and not any(node.lists(other) for other in self._site.rightful if other is not node):
            return "all nodes that it knew have gone, or have new keys"
        return node.excuse

    async def _rotate_if_told(self) -> None:
        """Finish an unfinished rotation, and replace the keys that `key cluster status` says a removed machine knows."""
        known = self._best_node().known
        assert known is not None
        if known.who_knows(known.generations.accepted) or known.generations.newest.stage < Stage.RENEWED:
            await self._rotate(Order(0))

    async def _rotate(self, order: Order) -> None:
        spread = await self._operator.rotate(self._random.choice(self._site.rightful), order)
        if spread is None or spread.behind or spread.unlisted:
            raise Violation(f"a rotation without faults does not reach all nodes: {spread}")
        if difference := await self._wait_until_level():
            raise Violation(f"after a rotation without faults, {difference}")

    def _check_thieves(self) -> None:
        for node in self._site.rightful:
            for thief in self._site.checks.thieves:
                if node.nodes is not None and node.nodes.lists(thief.certificate):
                    raise Violation(f"{node} lists the key that {thief.node} has stolen")
                if any(accepts_token(node, generation.key) for generation in thief.loot.all):
                    raise Violation(f"{node} accepts a token that the thief {thief.node} has made")
