"""Requests about power that meet each other."""

from __future__ import annotations

import pytest

from scheduler.drivers.hypervisor import PowerAction
from scheduler.lifecycle.servers.server_operations import power
from scheduler.records.types import TaskRecord
from scheduler.transactions.operations import TransactionContext
from tests.scheduler.site import Site


@pytest.mark.medium
async def test_a_hard_stop_replaces_a_clean_one(site: Site) -> None:
    """It is not refused while the guest keeps the first one waiting."""
    await site.server("web")

    def stop_twice(transaction: TransactionContext) -> None:
        power(transaction, "web", "demo", PowerAction.SHUT_DOWN)
        power(transaction, "web", "demo", PowerAction.CUT)

    await site.controller.request(stop_twice)
    await site.settle()
    assert [task.error for task in site.records(TaskRecord)[1:]] == ["cancelled", ""]
    assert site.vm("web")["power_state"] == "Halted"
