"""kill -9 of the controller at each stage of an inspection, a deployment and a join of an emulated machine."""

from __future__ import annotations

import pytest

from scheduler.tasks.task_kinds import all_kinds
from tests.metal.lab import LAB_MARKS, Lab
from tests.metal.trapped_lab import NODE_DISKS, check_deployed, check_joined, deploy, open_trapped_lab, traps

pytestmark = LAB_MARKS

lab = pytest.fixture(open_trapped_lab)


def test_installations_outlive_their_controller(lab: Lab) -> None:
    """Each stage is carried out, forgotten, and carried out again. The commands wait, and succeed."""
    (traps(lab) / "kill").touch()
    web = lab.machine("web", {"OS-1": "256M"})
    lab.one(f"machine add web {web.bmc_options}")
    lab.one(deploy(lab))
    check_deployed(lab, web)

    store = lab.machine("store", NODE_DISKS, memory_mib=2048)
    lab.one(f"machine add store {store.bmc_options}")
    lab.one("machine join store --zone z2 --yes")
    check_joined(lab)
    kinds = ("machine-inspect", "machine-deploy", "machine-join")
    stages = {f"killed-{kind}-{stage}" for kind in kinds for stage in all_kinds()[kind].stages if stage != "give-up"}
    assert {file.name for file in traps(lab).glob("killed-*")} == stages
