"""Our clusters for HTTPS and for nodes are what their descriptions say."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.measure import Subject
from bench.systems.ringstead import HttpsRingstead
from bench.systems.ringstead_nodes import RingsteadNodes, open_files
from bench.workloads import SMALL
from tests.support.sizes import full_size_only

pytestmark = [
    full_size_only,
    pytest.mark.slow,
    pytest.mark.cluster,
    pytest.mark.timeout(600),
]


def test_https(tmp_path: Path) -> None:
    """Objects come back over TLS."""
    with HttpsRingstead(tmp_path) as system:
        assert system.base_url.startswith("https:")
        Subject(system).check(SMALL)


def test_only_the_other_nodes_read_directly(tmp_path: Path) -> None:
    """The check passes for the asked node, and would have seen a local device. Needs root."""
    system = RingsteadNodes(tmp_path)
    with system:
        Subject(system).check(SMALL)
        paths = [path for pid, kind in system.services().items() if kind == "proxy" for path in open_files(pid)]
        assert any(path.startswith(f"{tmp_path}/node1/disk/") for path in paths)
