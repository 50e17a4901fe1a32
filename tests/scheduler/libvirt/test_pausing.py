"""The decisions about guests that have lost their disks, their process or their host."""

from dataclasses import replace

import pytest

from scheduler.drivers.hypervisor import PowerState
from scheduler.drivers.stalls import Ending, Stall, StallReason
from scheduler.libvirt.agent.runs import STEADY_S, Run
from scheduler.libvirt.calls.networks import SWITCHED
from scheduler.libvirt.controller.carriers import stale_macs
from scheduler.libvirt.controller.missed import Missed, caught_up
from scheduler.libvirt.inventory import Inventories
from scheduler.libvirt.model import Nic
from scheduler.libvirt.pausing import DiskAccess, GuestAction, decide, worst
from scheduler.libvirt.view import View
from scheduler.lifecycle.observed.changes import ServerChange, returns, server_changes
from scheduler.lifecycle.observed.waiting import ORDER_S_MAX, stalls_in
from scheduler.records.types import Restart, ServerRecord, ServerState
from tests.scheduler.libvirt.test_view import MOVE, VM, seen

MAC = "02:00:00:00:00:01"
WEB = ServerRecord("web", "web", "demo", ServerState.ACTIVE, 128, 1, 1, "root", "", 0.0, host_id="a", pool_id="hosts")


@pytest.mark.parametrize(
    ("other", "lasted_s", "is_stalled", "action"),
    [
        (DiskAccess.HELD, 0, True, GuestAction.RESUME),
        (DiskAccess.NO_MAJORITY, 1, False, GuestAction.NONE),
        (DiskAccess.NO_MAJORITY, 5, False, GuestAction.PAUSE),
        (DiskAccess.NO_MAJORITY, 1e9, True, GuestAction.NONE),
        (DiskAccess.NO_SERVICE, 20, False, GuestAction.NONE),
        (DiskAccess.TAKEN, 0, True, GuestAction.DESTROY),
    ],
)
def test_the_worst_disk_decides(other, lasted_s, is_stalled, action):
    """No length of silence destroys a guest."""
    assert decide(worst([DiskAccess.HELD, other]), lasted_s, is_stalled=is_stalled) is action


def test_the_delay_grows_with_each_crash_until_a_run_lasts():
    """A new boot forgets it too."""
    run, delays_s = Run("boot", 0.0), []
    for _ in range(8):
        run = replace(run, ending=None).ended(Ending.FAILURE, 0.0)
        delays_s.append(next(now_s for now_s in range(1000) if not run.back_off(now_s)))
    assert delays_s == [0, 10, 20, 40, 80, 160, 300, 300]
    assert not replace(run, ending=None).ended(Ending.FAILURE, STEADY_S).back_off(STEADY_S)
    assert not run.seen_in("next").back_off(0.0)


def test_a_shutdown_just_after_the_hosts_boot_is_no_failure():
    """The host's boot counts only where nothing is known of the guest's end."""
    changes = {ending: ServerChange(ServerState.STOPPED, "hosts", "a", ending) for ending in Ending}
    assert {key for key, each in changes.items() if returns(WEB, each, ["a"])} == {Ending.UNKNOWN, Ending.FAILURE}
    assert {key for key, each in changes.items() if returns(WEB, each, [])} == {Ending.FAILURE}
    assert not returns(replace(WEB, restart=Restart.NEVER), changes[Ending.FAILURE], ["a"])


def test_a_waiting_server_stays_active_when_its_host_falls_silent():
    """Otherwise a second outage would leave it off."""
    inventory = Inventories("hosts").of(View("us", [seen("a", VM, power=PowerState.HALTED, problem="silent")]))
    assert server_changes([WEB], {"hosts": inventory}, ()) == {}


def test_later_servers_wait_for_an_earlier_ones_storage_for_a_while():
    """One of the same order does not, and neither does one that has only crashed."""
    orders, late = {"db": 0, "peer": 0, "web": 1}, Stall(StallReason.NO_STORAGE, "")
    servers = {key: replace(WEB, id=key, start_order=order) for key, order in orders.items()}
    vms = (replace(VM, server_id=key, uuid=key) for key in orders)
    inventory = Inventories("hosts").of(View("us", [seen("a", *vms, power=PowerState.HALTED)]))
    inventory = replace(inventory, vms=(replace(inventory.vms[0], stall=late), *inventory.vms[1:]))
    found = stalls_in(inventory, servers, orders, {"a": 1.0})
    assert {key: each.label for key, each in found.items()} == {
        "db": "waiting (storage not there)",
        "web": "waiting (start order)",
    }
    for up_for_s in ({}, {"a": ORDER_S_MAX}):
        assert stalls_in(inventory, servers, orders, up_for_s) == {"db": late}


def test_a_takeover_makes_a_guest_stale_and_a_migration_does_not():
    """It stays so when its host answers again, until that has removed it."""
    vm = replace(VM, nics=(Nic(0, SWITCHED, MAC),))
    old, silent, new = seen("a", vm), seen("a", vm, problem="silent"), seen("b", replace(vm, epoch=1))
    back = replace(old, report=caught_up(old.report, {vm.uuid: Missed("web", 0)}))
    for former in (silent, back):
        assert [stale_macs(each.report, View("us", [former, new])) for each in (old, new)] == [(MAC,), ()]
    arriving = seen("b", replace(vm, epoch=1, move=MOVE))
    for reports in ([silent], [old, arriving], [old, new], [seen("a", replace(vm, move=MOVE)), new]):
        assert not any(stale_macs(each.report, View("us", reports)) for each in reports)
