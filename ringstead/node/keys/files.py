"""A node's three files of keys: its own key, the list of nodes, and the cluster key's generations.

The agent, the controller and commands all change them, each under a lock.

Invariant: the list is written before the generations, and read after them. So whoever has read a generation has a list that
shuts out all whom it excludes, also after a crash.
"""

from __future__ import annotations

import fcntl
import json
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from ringstead.errors import ConfigError, RingsteadError
from ringstead.node.certificates import Authority, is_identity_for, new_identity
from ringstead.node.keys.knowledge import Knowledge
from ringstead.node.record import Member
from ringstead.settings.cluster_key import key_file_text, load_key_generations, write_private
from ringstead.settings.key_generations import Generations
from ringstead.settings.node_list import NodeList, load_node_list
from ringstead.settings.wire_tls import TlsFiles
from ringstead_common.waiting import polls

LOCK_S_MAX: Final = 5.0
NO_LIST: Final = "nodes get keys of their own only after `ringstead upgrade finish` on all of them"


class KeyFiles:
    """The files beside this cluster key. `member` is read from node.json unless given. Raises RingsteadError, OSError."""

    def __init__(self, key_file: Path, member: Member | None = None) -> None:
        self.key_file = key_file
        self.tls = TlsFiles(key_file)
        self._member = member

    @property
    def member(self) -> Member:
        if self._member is None:
            path = self.key_file.with_name("node.json")
            try:
                self._member = Member.of(json.loads(path.read_bytes()))
            except (OSError, ValueError, KeyError, TypeError) as error:
                raise ConfigError(f"{path} is missing or damaged") from error
        return self._member

    def find(self) -> Knowledge | None:
        """Return what the node knows; None if it has no list."""
        generations = load_key_generations(self.key_file)
        nodes = load_node_list(self.key_file)
        if nodes is None:
            return None
        return Knowledge(self.member.number, self.tls.own_certificate(), nodes, generations)

    def read(self) -> Knowledge:
        """Return what the node knows. It must have a list."""
        known = self.find()
        if known is None:
            raise RingsteadError(NO_LIST)
        return known

    def change(self, change: Callable[[Knowledge], Knowledge]) -> Knowledge:
        """Store and return what `change` makes of it. It may be called twice. A key that was shut out is replaced."""
        known = self.read()
        if change(known).settled() == known and not known.needs_new_identity:
            return known
        with self._locked():
            before = self.read()
            after = change(before).settled()
            if after.nodes != before.nodes:
                self._write_list(after.nodes)
            if after.generations != before.generations:
                write_private(self.key_file, key_file_text(after.generations))
            if after.needs_new_identity:
                self._write_identity(())
                after = replace(after, certificate=self.tls.own_certificate())
            return after

    def add_generations(self, generations: Generations) -> None:
        """Merge these generations into the cluster key's file. Raises ValueError if they are another cluster's."""
        if load_key_generations(self.key_file).merged(generations).is_rotated:
            self.begin_list(is_reopened=True)
            self.change(lambda known: replace(known, generations=known.generations.merged(generations)))

    def begin_list(self, *, is_reopened: bool = False) -> None:
        """Give the node an open list with itself in it, unless it has a list."""
        if self.tls.node_list.exists():
            return
        with self._locked():
            if not self.tls.own_certificate():
                self._write_identity(())
            if not self.tls.node_list.exists():
                nodes = NodeList(authority=self._authority().certificate(), is_reopened=is_reopened)
                self._write_list(nodes.with_certificate(self.member.number, self.tls.own_certificate()))

    def adopt(self, identity: str, nodes: NodeList) -> None:
        """Store the own key and the list of a node that founds or joins a cluster."""
        with self._locked():
            write_private(self.tls.identity, identity)
            self._write_list(nodes)

    def ensure_identity(self, further: Sequence[str] = ()) -> None:
        """Give the node a key of its own, unless it has one. Other nodes may reach it at the `further` addresses too.

        A node that has a list but no key was restored. It opens the list, so that the nodes of a lost site find each other.
        """
        with self._locked():
            nodes = load_node_list(self.key_file)
            # Only nodes without a list check the names in a certificate.
            names = [self.member.place.address, *further] if nodes is None else []
            if not is_identity_for(self.tls.identity, names):
                if nodes is not None:
                    authority = self._authority().certificate()
                    is_reopened = not nodes.takes_strangers
                    self._write_list(replace(nodes, is_closed=False, authority=authority, is_reopened=is_reopened))
                self._write_identity(further)
        if load_key_generations(self.key_file).is_rotated:  # without a list, the first key would be enough to connect
            self.begin_list(is_reopened=True)
        if self.tls.node_list.exists():
            self.change(lambda known: known)

    def _authority(self) -> Authority:
        return Authority(load_key_generations(self.key_file).present.key)

    def _write_identity(self, further: Sequence[str]) -> None:
        write_private(self.tls.identity, new_identity(self._authority(), [self.member.place.address, *further]))

    def _write_list(self, nodes: NodeList) -> None:
        write_private(self.tls.node_list, nodes.text())

    @contextmanager
    def _locked(self) -> Iterator[None]:
        self.tls.folder.mkdir(exist_ok=True)
        folder = os.open(self.tls.folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            for _ in polls(LOCK_S_MAX, 0.01):
                with suppress(BlockingIOError):
                    fcntl.flock(folder, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
            else:
                raise RingsteadError(f"another process has locked {self.tls.folder}; resume or end it")
            yield
        finally:
            os.close(folder)
