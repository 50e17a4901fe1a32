"""What the nodes seal, sign and encrypt, and who can read it."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace
from typing import Any

from proxy.store.cache import STALE_S
from proxy.store.encryption.sealing import Sealer, SecretUnreadable
from proxy.store.envelope import Encryption, Envelope, Mode
from proxy.store.listings.containers import CACHE_S
from proxy.store.model import StoreError
from ringstead.settings.key_generations import Generations
from tests.sim.areas.rotation.checks import Thief
from tests.sim.areas.rotation.nodes import Node, Process
from tests.sim.areas.rotation.site import Site
from tests.sim.areas.rotation.store import Store
from tests.sim.cluster import ACCOUNT, Lost
from tests.sim.world import Violation

KMS_KEY = "project"
ENCRYPTIONS = (Encryption(Mode.S3), Encryption(Mode.KMS, KMS_KEY))


@dataclass(frozen=True)
class Item:
    """A sealed secret or an encrypted object. Its content is its name."""

    name: bytes
    stored: bytes
    locked_out: list[Thief]
    """Those who must never read it."""


class Data:
    """All that was acknowledged in a run."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._checks = site.checks
        self._secrets: list[Item] = []
        self._objects: list[tuple[Item, Envelope]] = []

    def seal(self, node: Node) -> None:
        """Seal a secret on this node, and show it the tokens of the keys that have ended there."""
        name = f"secret {self._site.world.next_number()} of {node}".encode()
        self._secrets.append(Item(name, _sealer(node.generations).seal(name, name), self._checks.locked_out(node)))
        self._site.world.counts["operation: seal"] += 1
        for generation in node.generations.all:
            if accepts_token(node, generation.key) != (generation in node.generations.accepted):
                raise Violation(f"{node} is wrong about a token of {generation.id}")

    async def put(self, node: Node, encryption: Encryption) -> None:
        """Encrypt an object in this node's proxy. While the store fails, that may keep an old keyring."""
        agent, world = node.agent, self._site.world
        if agent is None:
            return
        name = f"object {world.next_number()} of {node}".encode()
        locked_out = self._checks.locked_out(node, STALE_S if self._site.links.is_faulty else CACHE_S)
        with suppress(StoreError, Lost):
            key = await Process(node).run(partial(agent.store.keys.for_write, ACCOUNT, encryption))
            assert key is not None
            self._objects.append((Item(name, key.encrypt(name), locked_out), key.envelope))
            world.counts["operation: put"] += 1

    async def check(self, nodes: Iterable[Node]) -> None:
        """Check that these nodes read everything, and thieves nothing that came after their time. Raises Violation."""
        for node in nodes:
            for item in self._secrets:
                if not _opens(node.generations, item):
                    raise Violation(f"{node} can't open {item.name!r}")
            try:
                await Process(node).run(partial(self._read_objects, Store(self._site.devices, node)))
            except StoreError as error:
                raise Violation(f"{node} can't read an object: {error}") from error
        for item in self._secrets:
            if thieves := [thief.node for thief in item.locked_out if _opens(thief.loot, item)]:
                raise Violation(f"the thieves {thieves} can open {item.name!r}")
        for item, envelope in self._objects:
            self._checks.check_secret(envelope.secret_id, item.locked_out, repr(item.name))

    async def _read_objects(self, store: Store) -> None:
        for item, envelope in self._objects:
            info: Any = SimpleNamespace(envelope=envelope)
            key = await store.keys.for_read(info, None)
            if key.decryptor(len(item.name)).whole(item.stored) != item.name:
                raise Violation(f"{item.name!r} has the wrong content")


def accepts_token(node: Node, key: bytes) -> bool:
    """Return whether a node accepts a token that was made with this key."""
    token = Sealer(key, b"token").seal(b"admin", b"")
    with suppress(SecretUnreadable):
        return Sealer(node.generations.key_set, b"token", for_clients=True).open(token, b"") == b"admin"
    return False


def _sealer(generations: Generations) -> Sealer:
    return Sealer(generations.key_set, b"secret")


def _opens(generations: Generations, item: Item) -> bool:
    with suppress(SecretUnreadable):
        return _sealer(generations).open(item.stored, item.name) == item.name
    return False
