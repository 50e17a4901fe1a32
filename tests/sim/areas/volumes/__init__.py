"""Volumes that move with their snapshots, a flavor's disks in resizes, and images that are deleted while they are saved."""

from tests.sim.area import Area
from tests.sim.areas.volumes.canaries import CANARIES
from tests.sim.areas.volumes.run import run

AREA = Area(main=run, canaries=CANARIES)
