"""Physical machines: whole controllers with the service and the tasks, over model machines and a model cluster."""

from scheduler.metal.tasks import booting, joining, writing
from tests.sim.area import Area
from tests.sim.areas.machines.canaries import CANARIES
from tests.sim.areas.machines.run import run

NUMBERS = ((booting, "BOOT_S_MAX", 100.0), (joining, "BOOT_S_MAX", 100.0), (writing, "SILENT_S_MAX", 70.0))
AREA = Area(main=run, canaries=CANARIES, numbers=NUMBERS)
