"""The marks of tasks in a pool whose user may lack the role for them."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from scheduler.xen.driver import XenPool
from tests.scheduler.xen.simulated import Simulation


@pytest.mark.parametrize("call", ["pool.add_to_other_config", "pool.remove_from_other_config"])
async def test_a_refusal_is_reported_and_does_not_last(sim: Simulation, pool: XenPool, call: str) -> None:
    """It fails no task and is logged once. The next write that the pool permits is made."""
    marks = pool.task_marks
    await marks.read()
    await marks.write("first", [])
    sim.fault(call, error=["RBAC_PERMISSION_DENIED", call, "no such role"], count=2)
    with capture_logs() as logged:
        for mark in ("second", "third"):
            await marks.write(mark, ["first"])
            assert "RBAC_PERMISSION_DENIED" in marks.refusal
    assert [entry["log_level"] for entry in logged].count("warning") == 1
    await marks.write("fourth", await marks.read())
    assert (list(await marks.read()), marks.refusal) == (["fourth"], "")


async def test_marks_are_read_in_one_call(sim: Simulation, pool: XenPool) -> None:
    """Only a pool whose reference is no longer valid is looked up again."""
    await pool.task_marks.read()
    await pool.task_marks.write("m1", [])
    sim.site.calls.clear()
    assert await pool.task_marks.read() == ("m1",)
    assert not sim.site.calls["event.inject"]
    sim.fault("pool.get_other_config", error=["HANDLE_INVALID", "pool", "OpaqueRef:x"], count=1)
    assert await pool.task_marks.read() == ("m1",)
