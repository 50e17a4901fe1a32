"""What members and administrators read about hosts in refusals and in the errors of tasks."""

from __future__ import annotations

from dataclasses import replace

import pytest

from ringstead.api.core.rights import may
from scheduler.drivers.hypervisor import HostFacts
from scheduler.errors import ErrorKind, ServiceError
from scheduler.libvirt.calls.networks import NetworkStatus
from scheduler.libvirt.controller.carriers import why_not_carried
from scheduler.networks.balancers.wanted import Vip
from scheduler.networks.operations.subnets import NewSubnet
from scheduler.records import store
from scheduler.records.types import TaskRecord, TaskState
from scheduler.requests import balancers, networks, routers, tasks
from scheduler.service.host_names import WITHHELD, without_hosts
from scheduler.service.service import Caller
from tests.support.model_hosts import model_cloud, model_hosts

MEMBER, ADMIN = Caller("alice", "demo"), Caller("root", admin=True)
HOSTS = [
    HostFacts(name, name, address, 1, 1, 0, 1, enabled=True, live=True)
    for name, address in (("h1", "192.0.2.1"), ("rack 7", "xen7.example.test"))
]


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("host h1 carries at most 1450 bytes", "a host carries at most 1450 bytes"),
        ("not there: host rack 7 has no interface", "not there: a host has no interface"),
        ("host h1 cannot protect it: XCP-ng does not", "a host cannot protect it: XCP-ng does not"),
        ("others change the plan of host new", "others change the plan of a host"),
        ("not yet: host h1: nft failed", f"not yet: {WITHHELD}"),
        ("not yet: host new does not answer at new.example.test:6300: refused", f"not yet: {WITHHELD}"),
        ("host h1 has no interface with its address 2001:db8::1", WITHHELD),
        ("host h1 is dead; `ringstead host evacuate h1` helps", WITHHELD),
        ("pool p1: xen7.example.test is silent", f"pool p1: {WITHHELD}"),
        ("pool p1 does not answer at https://master.example.test", WITHHELD),
        ("network h1 has no subnet: 192.0.2.1 is no host address", None),
        ("no host can take server web", None),
    ],
)
def test_a_text_keeps_what_identifies_no_host(text, shown):
    """A text that is not about hosts stays whole, so it confirms no guess."""
    assert without_hosts(text, HOSTS) == (shown or text)


@pytest.fixture
def host():
    """It runs all routers."""
    with model_hosts(1) as made:
        apply = made[0]._apply
        made[0]._apply = lambda change: replace(apply(change), active=tuple(made[0].plan.routers))
        yield made


@pytest.fixture
async def cloud(host, tmp_path):
    """With the network and subnet `lan`."""
    async with model_cloud(host, tmp_path, may) as made:
        await made.ask(networks.CreateProjectNetwork("lan", "demo", NewSubnet("10.0.0.0/24")))
        yield made


async def refusal(cloud, caller, request) -> ServiceError:
    with pytest.raises(ServiceError) as raised:
        await cloud.service.ask(caller, request)
    return raised.value


@pytest.mark.medium
async def test_a_change_that_is_not_in_effect_names_its_host_only_to_administrators(cloud, host):
    """A member still learns that it is recorded."""
    router = (await cloud.ask(routers.CreateRouter("edge", "demo", "", "", "", ("lan",)))).record
    host[0].status = replace(host[0].status, problems={router.id: "no route to 192.0.2.1"})
    shown, whole = [
        await refusal(cloud, each, routers.UpdateRouter("edge", "demo", "edge")) for each in (MEMBER, ADMIN)
    ]
    assert (shown.kind, str(shown).partition(": ")[2]) == (ErrorKind.UNAVAILABLE, WITHHELD)
    assert "is recorded" in str(shown)
    assert str(whole).endswith("host h1: no route to 192.0.2.1")


@pytest.mark.medium
@pytest.mark.parametrize(
    "request_",
    [
        networks.CreateProjectNetwork("other", "demo"),
        routers.CreateRouter("edge", "demo", "", "", "", ("lan",)),
        balancers.CreateBalancer("web", "demo", Vip("lan")),
    ],
)
async def test_an_unfit_host_is_named_only_to_administrators(cloud, host, request_):
    """For networks, routers and load balancers."""
    host[0].status = replace(host[0].status, underlay_mtu=0)
    await cloud.ask(networks.UpdateSubnet("lan", "demo"))
    shown, whole = [str(await refusal(cloud, each, request_)) for each in (MEMBER, ADMIN)]
    assert (shown.endswith(WITHHELD), "h1" in shown, "192.0.2.1" in shown) == (True, False, False)
    assert whole.endswith("host h1 has no interface with its address 192.0.2.1")


@pytest.mark.medium
async def test_a_failed_task_names_its_host_only_to_administrators(cloud):
    """The Network API answers with the task's error."""

    def fail(transaction) -> int:
        task = transaction.submit("network-create", "network", "demo")
        store.change(transaction.connection, TaskRecord, task.id, state=TaskState.FAILED, error="host h1 lacks eth9")
        return task.id

    task_id = await cloud.controller.request(fail)
    for caller, error in ((MEMBER, "a host lacks eth9"), (ADMIN, "host h1 lacks eth9")):
        [listed] = await cloud.service.ask(caller, tasks.ListTasks(ended=True, project="demo"))
        waited = await cloud.service.ask(caller, tasks.WaitForTask(task_id, project="demo"))
        assert (listed.error, waited.error) == (error, error)


def test_a_host_without_a_plan_is_not_blamed_for_its_address(host):
    """It has just joined, and learns that address from its first plan."""
    reason = why_not_carried(host[0].report(), NetworkStatus(), 1450, "", vlan=False)
    assert reason.startswith("has not said yet")
