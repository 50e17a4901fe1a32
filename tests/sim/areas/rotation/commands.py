"""The operator's commands, made of the same steps as those in `ringstead.commands.node`. Any of them may be killed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Literal, TypeVar

import trio

from proxy.store.encryption.recovery_key import RecoveryKey
from proxy.store.model import StoreError
from ringstead.control_data.key_deposits import read_deposits
from ringstead.errors import RingsteadError
from ringstead.node.certificates import new_key_pair
from ringstead.node.keys import removal
from ringstead.node.keys.invitations import enrol
from ringstead.node.keys.removal import Spread
from ringstead.node.keys.rotation import Order, Rotation, end_earlier_keys
from ringstead.node.record import Member, Place
from ringstead.settings.cluster_key import key_file_text
from tests.sim.areas.rotation.nodes import IDENTITY, KEYS, LIST, Folder, Node, Process
from tests.sim.areas.rotation.site import Site, address_of
from tests.sim.areas.rotation.store import Store
from tests.sim.cluster import Lost
from tests.sim.interruptions import interrupted

T = TypeVar("T")
PATIENCE_S = 45.0
"""Then the operator interrupts a command."""
STORE_S_MAX = 10.0


@dataclass(frozen=True)
class Removal:
    """A command that the operator repeats until it has done its work."""

    kind: Literal["revoke", "leave", "leave --dead", "replace"]
    place: Place
    number: int = 0
    """0 for a machine whose join has failed. It may have got a number."""


class Operator:
    """Runs commands on the nodes that the caller names. A command that fails returns None or False."""

    def __init__(self, site: Site, random: Random) -> None:
        self.unfinished: list[Removal] = []
        self._site = site
        self._world = site.world
        self._random = random
        self._place_count = 0

    def new_place(self) -> Place:
        self._place_count += 1
        return Place(f"10.1.0.{self._place_count}", 6200, 1, 1)

    def awaits_revocation(self, node: Node) -> bool:
        return any(each.kind == "revoke" and each.number == node.number for each in self.unfinished)

    async def run(self, node: Node, what: str, body: Callable[[Store], Awaitable[T]]) -> T | None:
        """Run a command. In the time of faults, some die at a random wait, or instead of a write."""
        process, step = Process(node), -1
        if self._site.links.is_faulty and self._random.random() < 0.2:
            process.writes_to_live = self._random.randrange(5)
        elif self._site.links.is_faulty and self._random.random() < 0.2:
            step = self._random.randint(1, self._random.choice((10, 60, 200)))

        async def kill() -> None:
            process.kill()

        async def command() -> T:
            store = Store(self._site.devices, node)
            with trio.fail_after(PATIENCE_S):
                return await interrupted(body(store), step, kill)  # type: ignore[arg-type]

        kind = what.partition(" ")[0]
        self._world.note(f"{node}: {what}")
        try:
            result = await process.run(command)
        except (Lost, StoreError, RingsteadError, trio.TooSlowError) as error:
            self._world.note(f"{node}: {what} -> {type(error).__name__} {error}")
            self._world.counts[f"fault: {kind} is killed" if isinstance(error, Lost) else f"unanswered: {kind}"] += 1
            return None
        self._world.note(f"{node}: {what} -> {result if isinstance(result, Spread) else 'done'}")
        self._world.counts[f"operation: {kind}"] += 1
        return result

    async def _follow_record(self, node: Node, store: Store) -> None:
        """Do what `admission.follow_record` does. Raises RingsteadError if the node has no list then."""
        with suppress(StoreError), trio.move_on_after(STORE_S_MAX):
            record = await store.read()
            if self._site.has_format_5(node):
                node.files.begin_list()
            node.files.change(lambda known: known.following(record))
        node.files.read()

    # -------------------------------------------------------------------------------------------------------------- keys

    async def rotate(self, node: Node, order: Order) -> Spread | None:
        async def body(store: Store) -> Spread:
            await self._follow_record(node, store)
            exchange = self._site.exchange(node)
            return await Rotation(exchange, store, order, self._world.note).run()

        return await self.run(node, f"rotate --grace {order.grace_s} --without {order.without}", body)

    async def finish(self, node: Node) -> None:
        await self.run(node, "finish", lambda _: end_earlier_keys(self._site.exchange(node)))

    async def restore_keys(self, node: Node, recovery_key: RecoveryKey) -> bool:
        """Add the store's deposits to the node's keys, as `ringstead restore` does. All rightful nodes must answer."""

        async def body(store: Store) -> bool:
            generations = node.generations
            for deposit in await read_deposits(store.store):
                generations = deposit.added_to(generations, recovery_key)
            has_later_keys = len(generations.all) > len(node.generations.all)
            if generations.is_rotated and node.nodes is not None and (has_later_keys or not node.nodes.is_closed):
                met = await self._site.exchange(node).until_level()
                if any(other is not node and other.number not in met for other in self._site.rightful):
                    raise RingsteadError("an agent does not answer")
                node.files.change(lambda known: removal.only_met(known, met))
            node.files.add_generations(generations)
            return True

        return bool(await self.run(node, "restore", body))

    async def set_maintenance(self, on: Node, numbers: frozenset[int]) -> bool:
        async def body(store: Store) -> bool:
            await store.change_maintenance(lambda _: numbers)
            return True

        return bool(await self.run(on, f"maintenance of {sorted(numbers)}", body))

    # ----------------------------------------------------------------------------------------------------------- members

    async def admit(self, on: Node, node: Node) -> None:
        """Admit a node, and do it the other way too if the command says so."""
        spread = await self._admit(on, node)
        if spread is not None and node.number not in spread.reached and node.is_rightful and on.is_rightful:
            await self._admit(node, on)

    async def _admit(self, on: Node, node: Node) -> Spread | None:
        vouched, address = node.certificate, address_of(node.member)

        async def body(store: Store) -> Spread:
            await self._follow_record(on, store)
            exchange = self._site.exchange(on)
            if await removal.fetch_certificate(exchange, node.number, address) != vouched:
                raise RingsteadError("it has another key")
            try:
                return await removal.admit(exchange, node.number, address, vouched)
            except removal.OldKey:
                self._site.lose_identity(node)
                raise

        return await self.run(on, f"admit {node}", body)

    async def join(self, on: Node, replaces: int = 0) -> bool:
        """Join a new machine as `Agent._admit` does. If that fails, the member that it may have become is to leave."""
        place, secret = self.new_place(), self._random.randbytes(16)
        public_key, private_key = new_key_pair()

        async def body(store: Store) -> tuple[Member, Folder]:
            await store.change(lambda record: record.invite(secret, 0.0, replaces))
            record = await store.change(lambda record: record.admit(secret, 0.0, place, ()))
            member = record.member(place.address)
            if on.nodes is None:
                return member, {KEYS: key_file_text(on.generations)}
            got = await enrol(self._site.exchange(on), record, member, public_key)
            return member, {IDENTITY: got["certificate"] + private_key, LIST: got["nodes"], KEYS: got["keys"]}

        joined = await self.run(on, f"join {place.address}", body)
        if joined is None:
            self.unfinished.append(Removal("leave --dead", place))
            return False
        node = self._site.add(*joined)
        if self.awaits_revocation(on) or on.excuse:
            node.excuse = f"it has joined through {on}, which the others may refuse"
        elif node.nodes and not node.nodes.is_closed and not all(other.lists(node) for other in self._site.rightful):
            node.excuse = "it has joined an open list, which an absent node may have closed"
        self._world.note(f"{node} has joined")
        return True

    async def go_on(self, on: Node, order: Removal) -> None:
        """Run an unfinished command once more."""
        if order.kind == "revoke":
            is_done = await self._revoke(on, order.number)
        elif order.kind == "replace":
            is_done = await self._shut_out(on, order.number) and await self.join(on, order.number)
        else:
            is_done = await self._leave(on, order)
        if is_done and order in self.unfinished:
            self.unfinished.remove(order)

    async def _revoke(self, on: Node, number: int) -> bool:
        """Return whether the command has named no rightful node as not reached."""

        async def body(store: Store) -> Spread:
            await self._follow_record(on, store)
            spread = await removal.shut_out(self._site.exchange(on), number, is_revoked=True)
            await store.void_invitations()
            return spread

        spread = await self.run(on, f"revoke n{number}", body)
        return spread is not None and not any(node.number in spread.behind for node in self._site.rightful)

    async def _shut_out(self, on: Node, number: int) -> bool:
        async def body(store: Store) -> Spread:
            await self._follow_record(on, store)
            return await removal.shut_out(self._site.exchange(on), number, is_revoked=False)

        return await self.run(on, f"replace n{number}", body) is not None

    async def _leave(self, on: Node, order: Removal) -> bool:
        async def body(store: Store) -> bool:
            members = (await store.read_confirmed()).members
            for number in [member.number for member in members if member.place == order.place]:
                self._site.checks.condemned.add(number)
                await store.change(lambda record: record.without(number))  # noqa: B023
                if order.kind == "leave --dead" and on.nodes is not None:
                    await self._follow_record(on, store)
                    await removal.shut_out(self._site.exchange(on), number, is_revoked=False)
            return True

        return bool(await self.run(on, f"{order.kind} {order.place.address}", body))
