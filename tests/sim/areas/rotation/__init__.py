"""Nodes join, leave, are stolen and restored, while the cluster key rotates. tests/sim/README.md lists the invariants."""

from __future__ import annotations

from tests.sim.area import Area
from tests.sim.areas.rotation.canaries import CANARIES
from tests.sim.areas.rotation.run import run

AREA = Area(main=run, busy_s=100.0, canaries=CANARIES)
