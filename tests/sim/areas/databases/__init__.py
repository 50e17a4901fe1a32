"""Managed databases: whole controllers with the service and the engine, over model hosts, guests and repositories."""

from scheduler.managed_databases import guest_protocol
from scheduler.managed_databases.engine import converge, runner, worker
from tests.sim.area import Area
from tests.sim.areas.databases.canaries import CANARIES
from tests.sim.areas.databases.run import run
from tests.sim.areas.databases.transfers import PIECE_BYTES

NUMBERS = (
    (runner, "POLL_S", 5.0),
    (runner, "REPOSITORIES_S", 20.0),
    (converge, "SILENT_S_MAX", 90.0),
    (guest_protocol, "TRANSFER_PIECE_BYTES", PIECE_BYTES),
    (worker, "PAUSE_S_MIN", 1.0),
)
AREA = Area(main=run, canaries=CANARIES, numbers=NUMBERS)
