"""Disks on the ring: the disk services of three to five hosts, with guests and a controller, and no object store."""

from __future__ import annotations

from tests.sim.area import Area
from tests.sim.areas.disks.canaries import CANARIES
from tests.sim.areas.disks.run import run

AREA = Area(main=run, busy_s=25.0, canaries=CANARIES)
