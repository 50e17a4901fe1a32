"""What must hold whenever a node has written a file, and what thieves may know."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from proxy.store.encryption import keyring
from proxy.store.encryption.keyring import Keyring
from ringstead.settings.key_generations import Generation, Generations, Stage
from ringstead.settings.master_keys import derive_masters
from ringstead.settings.node_list import NodeList
from storage_node.cluster_time import TOLERANCE_US
from tests.sim.areas.rotation.nodes import Node, Process
from tests.sim.world import BASE_US, Violation, World

SLOW_S = 10.0
"""More than a command takes from reading the time to writing a stage."""


@dataclass(eq=False)
class Thief:
    """Somebody with a node's folder. `serial` and `certificate` are those of the stolen key."""

    node: Node
    serial: int
    certificate: str
    loot: Generations
    """All that its node or its own questions have got."""

    def is_excluded_by(self, generation: Generation) -> bool:
        return generation.excluded.get(self.node.number, 0) >= self.serial


class Checks:
    """Watches all folders. A broken promise ends the run."""

    def __init__(self, world: World) -> None:
        self.thieves: list[Thief] = []
        self.condemned: set[int] = set()
        """The numbers of the nodes that the operator has revoked, removed or given another key."""
        self.holders: defaultdict[bytes, set[int]] = defaultdict(set)
        """By key: the numbers of the nodes that have ever had it."""
        self.forced: list[NodeList] = []
        """The lists that commands have closed."""
        self._world = world
        self._active: set[bytes] = set()
        self._ending: set[bytes] = set()
        """The keys that have ended the earlier ones on some node."""
        self._before: dict[Node, tuple[Generations, NodeList | None]] = {}
        self._unchecked: set[Node] = set()
        """The nodes that have not started with their new folder. A backup's keys may be newer than its list."""
        self._finished_s: dict[tuple[Node, bytes], float] = {}
        self._sealed_secrets: defaultdict[bytes, set[bytes]] = defaultdict(set)
        """By master key: the ids of the secrets that it has ever sealed."""

    def fail(self, text: str) -> None:
        self._world.fail(Violation(text))

    def after_new_folder(self, node: Node) -> None:
        """Forget what this node had: it is new, was put back or was restored."""
        self._finished_s = {place: at_s for place, at_s in self._finished_s.items() if place[0] is not node}
        self._unchecked.add(node)
        self._note(node)

    def after_write(self, process: Process) -> None:
        """Check the files of the node on which this process has just written one."""
        node = process.node
        generations, nodes = self._before[node]
        self._note(node)
        self._check_growth(node, generations)
        self._check_stages(process)
        if node.nodes is not None:
            self._check_list(process, nodes, node.nodes)
        if node not in self._unchecked:
            self.check_exclusions(node)
        for thief in self.thieves:
            if thief.node is node:
                self.steal(thief, node.generations)

    def check_exclusions(self, node: Node) -> None:
        """Check that a node lists no key that it knows to be excluded. From now on, each of its writes must keep that."""
        self._unchecked.discard(node)
        for generation in node.generations.all:
            if node.nodes is not None and node.nodes.without_serials(generation.excluded) != node.nodes:
                self.fail(f"{node} has {generation.id}, and lists a key which that excludes")

    def _note(self, node: Node) -> None:
        self._before[node] = (node.generations, node.nodes)
        for generation in node.generations.all:
            self.holders[generation.key].add(node.number)
            if generation.stage == Stage.RENEWED:
                self._finished_s.setdefault((node, generation.key), self._world.now_s)

    def _check_growth(self, node: Node, before: Generations) -> None:
        if lost := [each.id for each in before.all if node.generations.find(each.key) is None]:
            self.fail(f"{node} has dropped the keys {lost}")
        ended = {each.key for each in before.all} - {each.key for each in before.accepted}
        if again := [each.id for each in node.generations.accepted if each.key in ended]:
            self.fail(f"the keys {again} had ended on {node}, and count again")

    def _check_stages(self, process: Process) -> None:
        node = process.node
        for generation in node.generations.all[1:]:
            if generation.stage >= Stage.ACTIVE and generation.key not in self._active:
                self._active.add(generation.key)
                self._check_activation(node, generation)
            if generation.has_ended_earlier and generation.key not in self._ending:
                self._ending.add(generation.key)
                if process.is_agent:
                    self._check_time(node, generation)

    def _check_activation(self, node: Node, generation: Generation) -> None:
        assert node.nodes is not None
        members, holders = node.nodes.expected, self.holders[generation.key]
        if 2 * len(holders) <= len(members):
            self.fail(f"{node} seals with {generation.id}, which only {sorted(holders)} of {members} have had")
        if generation.grace_s and not -SLOW_S < generation.active_s - self._true_s() <= TOLERANCE_US / 1e6:
            self.fail(f"{node} dates {generation.id} by a wrong clock")

    def _check_time(self, node: Node, generation: Generation) -> None:
        if self._true_s() + TOLERANCE_US / 1e6 < generation.earlier_end_s:
            self.fail(f"{node} ends the keys before {generation.id} too early")

    def _true_s(self) -> float:
        return BASE_US / 1e6 + self._world.now_s

    def _check_list(self, process: Process, before: NodeList | None, nodes: NodeList) -> None:
        node = process.node
        if nodes.is_closed and not process.is_agent and before is not None and not before.is_closed:
            self.forced.append(nodes)
        for number, entry in nodes.entries.items():
            if entry.is_shut_out and number not in self.condemned:
                self.fail(f"{node} has shut out n{number}, which nobody has asked for")

    # ----------------------------------------------------------------------------------------------------------- thieves

    def steal(self, thief: Thief, generations: Generations) -> None:
        """Note that a thief has got these generations."""
        thief.loot = thief.loot.merged(generations)
        for generation in generations.all:
            if thief.is_excluded_by(generation):
                self.fail(f"the thief {thief.node} has {generation.id}, which excludes it")

    def locked_out(self, node: Node, since_s: float = 0.0) -> list[Thief]:
        """Return the thieves that a finished rotation excludes, which this node has had for so long."""
        until_s = self._world.now_s - since_s
        finished = [each for each in node.generations.all if each.stage == Stage.RENEWED]
        finished = [each for each in finished if self._finished_s[node, each.key] <= until_s]
        return [thief for thief in self.thieves if any(map(thief.is_excluded_by, finished))]

    def seal_keyring(self, ring: Keyring, master_key: bytes, nonce: bytes) -> bytes:
        """Seal as `keyring.seal` does. Thieves are assumed to get every keyring that was ever sealed."""
        self._sealed_secrets[master_key].update(ring.secrets)
        return keyring.seal(ring, master_key, nonce)

    def check_secret(self, secret_id: bytes, thieves: Sequence[Thief], what: str) -> None:
        """Check that none of these thieves can open a secret of the keyring."""
        for thief in thieves:
            if any(secret_id in self._sealed_secrets[key] for key in derive_masters(thief.loot)):
                self.fail(f"the thief {thief.node} can decrypt {what}")
