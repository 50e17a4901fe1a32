"""A member of 0.1.0's plan for a storage migration in the simulated pool."""

from __future__ import annotations

from collections.abc import Sequence

from old_imports.members import extension
from scheduler.xensim.model import memory
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.migration import MigrationPlan


@extension
class _Plan(MigrationPlan):
    @property
    def stays(self) -> Sequence[Row]:
        """The VBDs whose VDI is not copied. A VM that leaves its pool has none."""
        vm = self.members[0]
        if self.target.database.find("VM", vm.ref) is not vm:
            return []
        return [vbd for vbd, vdi in memory.disks_of(self.target, vm) if vdi.ref not in self.moves]
