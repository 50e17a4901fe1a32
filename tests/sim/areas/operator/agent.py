"""A node's real agent, reduced to following the cluster's record: it has no sockets, no hosts and no file of its own."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from unittest.mock import DEFAULT, patch

from ringstead.node.agent import Agent
from ringstead.node.record import Record
from ringstead.node.registry import Registry
from tests.sim.cluster import Keeper


class RecordFollower(Agent):
    """It puts approved rings in force, and plans the later steps of a change."""

    def __init__(self, keeper: Keeper, ring_file: Path) -> None:
        node = SimpleNamespace(hosts_file=None, directory=SimpleNamespace(key_file=None, ring_file=ring_file))
        node.settings = SimpleNamespace(config=SimpleNamespace(run_compute=False))
        node.member = SimpleNamespace(number=0)
        unused = dict.fromkeys(
            (
                "installed_version",
                "ControllerFollower",
                "AddressKeeper",
                "exchange_of",
                "KeyKeeper",
                "followed_node_list",
            ),
            DEFAULT,
        )
        with patch("ringstead.node.protocol.member_proof"), patch.multiple("ringstead.node.agent", **unused):
            super().__init__(node, Registry(keeper.store), keeper.follower)

    def _note_own_entry(self, record: Record) -> None:
        pass

    async def _find_moved(self, record: Record) -> None:
        pass

    async def _follow_hosts(self) -> None:
        pass

    async def _follow_controllers(self) -> None:
        pass
