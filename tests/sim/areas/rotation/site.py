"""All nodes of a run: how they start, what their agents do, and what thieves do with a folder."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from unittest.mock import patch

import trio

from proxy.store.encryption import key_service, secret_copies
from proxy.store.model import StoreError
from ringstead.errors import RingsteadError
from ringstead.node.agent import FOLLOW_S
from ringstead.node.keys import files, standing
from ringstead.node.keys.exchange import EXCHANGE, Exchange
from ringstead.node.keys.keeper import KeyKeeper, catch_up
from ringstead.node.keys.knowledge import Offer
from ringstead.node.record import Member, Record
from ringstead.settings.node_list import Address
from tests.sim.areas.rotation.calls import Caller, Links, seeded_certificates
from tests.sim.areas.rotation.checks import Checks, Thief
from tests.sim.areas.rotation.nodes import IDENTITY, Folder, Node, Process, mortal_writes
from tests.sim.areas.rotation.store import Devices, Store
from tests.sim.cluster import Lost
from tests.sim.world import World, grid

THIEF_S = 4.0
"""Between two rounds of a thief's questions."""


@dataclass(frozen=True)
class Agent:
    """What answers at a node's address. Its `store` also stands for the node's proxy, with a cached keyring."""

    process: Process
    keeper: KeyKeeper
    store: Store


class Site:
    """The machines that have, or had, a node's folder. `stack` removes the folders and the patches."""

    def __init__(self, world: World, stack: ExitStack, nursery: trio.Nursery) -> None:
        self.nursery = nursery
        self.world = world
        self.checks = checks = Checks(world)
        self.links = Links(world)
        self.devices = Devices(world, self.links)
        self.all: list[Node] = []
        self.format_5_s: dict[int, float] = {}
        """When the nodes of an upgraded cluster learn of `upgrade finish`, by their numbers."""
        self._random = world.stream("nodes")
        memory = "/dev/shm" if Path("/dev/shm").is_dir() else None
        self._folder = Path(stack.enter_context(TemporaryDirectory(prefix="sim-", dir=memory)))
        write = mortal_writes(checks.after_write)
        stack.enter_context(seeded_certificates(world.stream("certificates")))
        for module in (files, standing):
            stack.enter_context(patch.object(module, "write_private", write))
        for module in (key_service, secret_copies):
            stack.enter_context(patch.object(module, "seal", checks.seal_keyring))

    @property
    def rightful(self) -> list[Node]:
        return self.links.rightful

    def exchange(self, node: Node) -> Exchange:
        return Exchange(node.files, Caller(self.links, node))

    def has_format_5(self, node: Node) -> bool:
        return self.world.now_s >= self.format_5_s.get(node.number, 0.0)

    def add(self, member: Member, folder: Folder) -> Node:
        """Start a new node with this folder."""
        node = self._start(member, member.name, folder)
        self.links.listening[address_of(member)] = node
        return node

    def _start(self, member: Member, name: str, folder: Folder) -> Node:
        node = Node(member, self._folder / name)
        self.all.append(node)
        self.replace_folder(node, folder)
        self.nursery.start_soon(self._supervise, node)
        return node

    def replace_folder(self, node: Node, folder: Folder) -> None:
        node.replace_folder(folder)
        self.checks.after_new_folder(node)

    def lose_identity(self, node: Node) -> None:
        """Delete the node's own key, and restart it."""
        self.replace_folder(node, {name: text for name, text in node.folder().items() if name != IDENTITY})

    def can_spare(self, node: Node, others: list[Node]) -> bool:
        """Return whether these others have all that only a folder can hold. No promise covers the loss of the last copy."""
        for generation in node.generations.all:
            is_private = self.checks.holders[generation.key] == {node.number} and generation != node.generations.present
            if not is_private and not any(other.generations.find(generation.key) for other in others):
                return False
        lists = [other.nodes for other in others if other.nodes is not None and other.nodes.is_closed]
        if node.nodes is None or not node.nodes.is_closed:
            return True
        return all(
            any(nodes.with_entry(number, entry) == nodes for nodes in lists)
            for number, entry in node.nodes.entries.items()
            if number != node.number
        )

    # ------------------------------------------------------------------------------------------------------------ agents

    async def _supervise(self, node: Node) -> None:
        while node.is_rightful or not node.has_left:
            if node.is_on:
                process = Process(node, is_agent=True)
                with suppress(Lost):
                    await process.run(partial(self._run_agent, process))
                node.agent = None
            await trio.sleep(grid(self._random.uniform(0.5, 3.0)))

    async def _run_agent(self, process: Process) -> None:
        """Start as `run_node` does, and then do what `Agent.keep_keys` does."""
        node, store = process.node, Store(self.devices, process.node)
        exchange = self.exchange(node)
        node.files.ensure_identity()
        self.checks.check_exclusions(node)
        await catch_up(exchange)
        keeper = KeyKeeper(exchange, store.read_confirmed, store.agreed_s if node.is_rightful else lambda: None)
        records: list[Record] = []

        async def follow_record() -> None:
            records[:] = [await store.read()]

        async def follow_members() -> None:
            if node.has_left and node.is_rightful:
                self.checks.fail(f"{node} stops as if it had left")
            keeper.end_old_keys()
            for record in records:
                await keeper.follow(record, has_format_5=self.has_format_5(node))

        node.agent = Agent(process, keeper, store)
        async with trio.open_nursery() as nursery:
            for step in (follow_record, follow_members, keeper.keep_level):
                nursery.start_soon(_repeat, step)

    # ----------------------------------------------------------------------------------------------------------- thieves

    def steal(self, node: Node, *, is_copy: bool) -> None:
        """Give a thief the node's machine, or a copy of its folder. Its agent goes on, but can't reach the store."""
        entry = node.nodes and node.nodes.entries.get(node.number)
        stolen = self._start(node.member, f"{node}-copy{len(self.all)}", node.folder()) if is_copy else node
        stolen.is_rightful = False
        stolen.crash()
        thief = Thief(stolen, entry.serial if entry else 1, node.certificate, node.generations)
        self.checks.thieves.append(thief)
        self.checks.condemned.add(node.number)
        self.nursery.start_soon(self._ask_for_keys, thief)

    async def _ask_for_keys(self, thief: Thief) -> None:
        """Ask every node again and again, with the stolen certificate and without one."""
        caller = Caller(self.links, thief.node, thief.certificate)

        async def ask(address: Address, as_member: bool) -> None:
            with suppress(RingsteadError):
                request = {"do": EXCHANGE, "digest": b"", "offer": None}
                _, answer = await caller.ask(address, lambda _: request, as_member=as_member)
                if generations := Offer.of(answer["offer"]).generations:
                    self.checks.steal(thief, generations)

        with Process(thief.node).acting():
            while True:
                await trio.sleep(grid(self._random.uniform(0, 2 * THIEF_S)))
                async with trio.open_nursery() as nursery:
                    for address in self.links.listening:
                        nursery.start_soon(ask, address, self._random.random() < 0.8)


def address_of(member: Member) -> Address:
    return member.place.address, member.place.port


def some(random: Random, nodes: list[Node]) -> Node | None:
    """Return one of these nodes, if there are any."""
    return random.choice(nodes) if nodes else None


async def _repeat(step: Callable[[], Awaitable[None]]) -> None:
    while True:
        with suppress(StoreError, RingsteadError):
            await step()
        await trio.sleep(FOLLOW_S)
