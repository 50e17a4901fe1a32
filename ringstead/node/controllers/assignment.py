"""controllers.json: what a node last learned about the controllers.

Its agent writes the file, and its supervisor and HTTP service follow it. So a node starts its controller, and finds the
others, without the store.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, NamedTuple

from ringstead.settings.cluster_key import write_private

FILE_NAME: Final = "controllers.json"


class Peer(NamedTuple):
    """Another node that has a controller. `port` is its agent's."""

    name: str
    address: str
    port: int


@dataclass(frozen=True)
class Assignment:
    chosen: bool = False
    """This node runs a controller even without `run_controller`."""
    failover: str = ""
    """Empty: as node.toml says."""
    peers: tuple[Peer, ...] = ()

    @classmethod
    def read(cls, state_dir: Path) -> Assignment:
        """A missing or damaged file assigns nothing, until the agent writes it again. Raises OSError."""
        try:
            plain = json.loads((state_dir / FILE_NAME).read_bytes())
            return cls(plain["chosen"], plain["failover"], tuple(Peer(*peer) for peer in plain["peers"]))
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            return cls()

    def write(self, state_dir: Path) -> None:
        """Replace the file. Raises OSError."""
        write_private(state_dir / FILE_NAME, json.dumps(asdict(self), indent=1) + "\n")
