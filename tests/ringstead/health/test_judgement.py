"""Controllers and the loss of machines, judged from given reports."""

from __future__ import annotations

from dataclasses import asdict, replace

import pytest

from ringstead.health.controllers import controller_findings
from ringstead.health.loss import without_power, without_services
from ringstead.health.machines import Machines
from ringstead.node.hosts import HostPorts
from ringstead.node.maintenance import Permission
from ringstead.node.protocol import Report
from ringstead.settings.config import ProxyConfig
from scheduler.lifecycle.health.report import CloudLoss
from scheduler.pools.safety.ring import Loss
from tests.ringstead.commands.cluster.test_status_findings import nodes

OBJECTS, FIRST = Permission(True, "all data keeps 2 of 3 copies"), ["192.0.2.1"]
EMPTY = CloudLoss(0, Loss(True), Loss(True), Loss(True), 0)
STANDBY = {"active": False, "failover": "automatic", "problem": ""}
MANUAL = {**STANDBY, "failover": "manual"}


def active(loss: CloudLoss = EMPTY) -> dict:
    return {**STANDBY, "active": True, "answer": asdict(loss)}


def site(*news) -> Machines:
    """As n3 sees n1 and n2: `off`, `none` for no controller, or what their controllers say."""
    reports = {
        n: Report("", said != "none", (), {}, cloud={} if said == "none" else said)
        for n, said in enumerate(news, 1)
        if said != "off"
    }
    return Machines(ProxyConfig(node="192.0.2.3"), True, record=nodes(3), hosts=HostPorts({1: 1}), reports=reports)


@pytest.mark.parametrize(
    ("news", "kinds", "words"),
    [
        ((active(), STANDBY), [], ""),
        ((active(), "off"), [], ""),
        ((None, STANDBY), [], ""),
        ((active(), "none"), ["one-controller"], "controller failover automatic"),
        ((active(), MANUAL), ["one-controller"], "controller failover automatic"),
        ((active(), {}), ["controller-down"], "n2"),
        (("off", "none"), ["no-controller"], "start n1"),
        (("off", MANUAL), ["no-controller"], "promote` on n2"),
        (("off", STANDBY), ["no-controller"], "n2 should take over"),
    ],
)
def test_each_state_of_the_controllers_has_its_remedy(news, kinds, words):
    """A node of an earlier release reports no role, and raises no alarm."""
    seen = site(*news)
    found = list(controller_findings(seen.controllers, seen.absent_controllers, has_hosts=True, wants_standby=True))
    assert [each.kind for each in found] == kinds
    assert words in "".join(map(str, found))


@pytest.mark.parametrize(
    ("news", "reason", "passes_a_drill"),
    [
        ((active(), "none"), "n1 has the only controller", False),
        ((active(), MANUAL), "promote", False),
        (({}, STANDBY), "no controller says", False),
        ((active(replace(EMPTY, guests=2)), STANDBY), "2 servers run there", True),
        ((active(replace(EMPTY, guests=1, servers=Loss(False, ("db stays",)))), STANDBY), "db stays", False),
        ((active(replace(EMPTY, routers=Loss(False, ("edge stops",)))), STANDBY), "edge stops", False),
    ],
)
def test_services_may_stop_where_the_power_must_stay_on(news, reason, passes_a_drill):
    """Guests, routers and the controller decide only about the whole machine."""
    assert without_services(OBJECTS, site(*news), FIRST).may_stop
    answer = without_power(OBJECTS, site(*news), FIRST)
    assert (answer.may_stop, reason in answer.reason) == (False, True)
    assert without_power(OBJECTS, site(*news), FIRST, allow_restarts=True).may_stop == passes_a_drill


def test_an_empty_machine_may_lose_power_if_the_objects_allow_it():
    """Its controller has a successor."""
    answer = without_power(OBJECTS, site(active(), STANDBY), FIRST)
    assert (answer.may_stop, answer.details[-1]) == (True, "controller: the controller of n2 would take over")
    assert not without_power(Permission(False, "writes fail"), site(active(), STANDBY), FIRST).may_stop
