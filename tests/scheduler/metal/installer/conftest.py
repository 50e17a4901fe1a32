from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from tests.scheduler.metal.installer.rig import Rig
from tests.support.installer import StandIn, stand_in


@pytest.fixture
def rig(tmp_path, monkeypatch) -> Rig:
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:/usr/sbin")
    return Rig(tmp_path)


@pytest.fixture
def servers() -> Iterator[StandIn]:
    with stand_in(2) as made:
        yield made
