"""Failover of servers: a whole controller with the libvirt driver, over models of three to six hosts."""

from __future__ import annotations

import sys
from importlib.util import find_spec
from unittest.mock import MagicMock

from tests.sim.area import Area

# The agent's handlers import libvirt's binding, which a run never calls and a clone may lack.
_MISSING = [name for name in ("libvirt", "libvirt_qemu") if find_spec(name) is None]
sys.modules.update(dict.fromkeys(_MISSING, MagicMock()))
try:
    from tests.sim.areas.failover.canaries import CANARIES
    from tests.sim.areas.failover.run import run
finally:
    for _name in _MISSING:
        del sys.modules[_name]

AREA = Area(main=run, canaries=CANARIES)
