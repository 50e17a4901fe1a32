"""The file that names a host. Cluster backups read it too, and must not load libvirt."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Identity:
    uuid: str
    boot: str = ""
    booted_s: float = 0.0
    """When the agent first ran after this boot."""
    enabled: bool = True
    has_network_agent: bool = False
    """Whether one has ever answered."""
