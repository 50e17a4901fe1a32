"""Stacks: whole controllers with the service and the engine, over a pool in memory."""

from tests.sim.area import Area
from tests.sim.areas.stacks.canaries import CANARIES
from tests.sim.areas.stacks.run import run

AREA = Area(main=run, canaries=CANARIES)
