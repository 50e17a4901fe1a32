"""Every system that the harness knows, by name.

Ringstead, Swift and Ceph's gateway speak Swift's dialect and S3; the others speak S3 alone. All are
verified in each dialect before they are measured.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from bench.systems.base import System
from bench.systems.ceph import Ceph
from bench.systems.coded_ringstead import CodedRingstead
from bench.systems.garage import Garage
from bench.systems.minio import CodedMinio, HttpsMinio, Minio, MinioNodes
from bench.systems.ringstead import HttpsRingstead, Ringstead
from bench.systems.ringstead_nodes import RingsteadNodes
from bench.systems.rustfs import Rustfs
from bench.systems.seaweedfs import Seaweedfs
from bench.systems.swift import CodedSwift, Swift

SYSTEMS: Final[dict[str, Callable[[Path], System]]] = {
    "ringstead": Ringstead,
    "swift": Swift,
    "ceph-rgw": Ceph,
    "minio": Minio,
    "rustfs": Rustfs,
    "garage": Garage,
    "seaweedfs": Seaweedfs,
    "ringstead-4+2": CodedRingstead,
    "swift-4+2": CodedSwift,
    "minio-4+2": CodedMinio,
    "ringstead-https": HttpsRingstead,
    "minio-https": HttpsMinio,
    "ringstead-nodes": RingsteadNodes,
    "minio-nodes": MinioNodes,
}
VARIANTS: Final = tuple(name for name in SYSTEMS if name.endswith(("-4+2", "-https", "-nodes")))
"""Other set-ups of a system. They take part only if they are named."""
OTHERS: Final = {name.replace("ringstead", "other"): name for name in SYSTEMS if name.startswith("ringstead")}
"""The names of our clusters when they run another checkout's code."""


def make_system(name: str, folder: Path, other_checkout: Path | None) -> System:
    """A system of SYSTEMS or OTHERS, not started yet. Raises NotInstalled."""
    system = SYSTEMS[OTHERS.get(name, name)](folder)
    if name in OTHERS:
        assert isinstance(system, Ringstead)
        assert other_checkout is not None
        system.name, system.checkout = name, other_checkout
    return system
