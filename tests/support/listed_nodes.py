"""The keys and lists of nodes that do not run."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from ringstead.node.certificates import Authority, new_identity
from ringstead.settings.cluster_key import write_private
from ringstead.settings.node_list import NodeList
from ringstead.settings.wire_tls import TlsFiles


class ListedNodes:
    """The nodes 1, 2 and 3, each with a key of its own. `open` lists them all, but no node has stored a list yet."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.open = NodeList()
        for number in (1, 2, 3):
            self.files(number).folder.mkdir(parents=True)
            self.open = self.open.with_certificate(number, self.renew_key(number))

    def key_file(self, number: int) -> Path:
        return self._folder / f"n{number}" / "cluster.key"

    def files(self, number: int) -> TlsFiles:
        return TlsFiles(self.key_file(number))

    def renew_key(self, number: int) -> str:
        """Give a node a new key, and return its certificate."""
        write_private(self.files(number).identity, new_identity(Authority(bytes(32)), ["127.0.0.1"]))
        return self.files(number).own_certificate()

    def store(self, nodes: NodeList, numbers: Iterable[int] = (1, 2, 3)) -> None:
        for number in numbers:
            write_private(self.files(number).node_list, nodes.text())
