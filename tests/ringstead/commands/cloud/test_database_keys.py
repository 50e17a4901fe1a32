"""Asking a cluster's controller for the databases that lack its keys."""

from __future__ import annotations

from pathlib import Path

import pytest

from ringstead.commands.cloud.database_keys import databases_awaiting_keys
from tests.support.cluster import TestCluster

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("has_controller", "expected"), [(False, None), (True, ())])
def test_only_a_controller_answers(tmp_path: Path, has_controller: bool, expected: object) -> None:
    cluster = TestCluster(
        tmp_path, "--zones", "1", "--devices-per-zone", "1", "--workers", "1", xen=has_controller
    ).start()
    try:
        assert databases_awaiting_keys(cluster.data) == expected
    finally:
        cluster.stop()
