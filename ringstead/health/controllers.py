"""Whether servers can be managed now, and after some nodes stop. Pure.

Invariant: a controller whose role is unknown is never counted on, and never reported as missing.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from proxy.monitoring.health.names import listed
from proxy.monitoring.health.verdict import Level
from ringstead.node.maintenance import Permission
from ringstead.processes.findings import Finding

_AUTOMATIC: Final = "`ringstead controller failover automatic`"
_PROMOTE: Final = "`ringstead controller promote`"


@dataclass(frozen=True)
class Controller:
    """The controller that a running machine has in its settings."""

    node: str
    address: str
    answers: bool = True
    active: bool | None = False
    """None: its node runs an earlier release, which does not say."""
    failover: str = ""
    problem: str = ""

    @property
    def takes_over(self) -> bool:
        """Whether servers are managed without a command when all other controllers are gone."""
        return bool(self.active) or (self.failover == "automatic" and not self.problem)

    def __str__(self) -> str:
        role = {True: "is active", False: "stands by", None: "has an earlier release"}[self.active]
        return f"{self.node} {role if self.answers else 'is down'}"


def controller_findings(
    controllers: Sequence[Controller], absent: Sequence[str], *, has_hosts: bool, wants_standby: bool
) -> Iterator[Finding]:
    """`absent` names the nodes that have a controller and do not answer."""
    if all(one.active is False for one in controllers):
        if controllers or absent or has_hosts:
            text = "no controller is active, so servers can't be managed or restarted elsewhere"
            yield Finding(Level.ATTENTION, text, _remedy(controllers, absent), "no-controller")
        return
    for one in controllers:
        if not one.answers:
            text = f"the controller of {one.node} is down"
            yield Finding(Level.ATTENTION, text, "run `ringstead status` there", "controller-down", one.address)
    able = [one.node for one in controllers if one.active or one.failover != "manual"]
    if has_hosts and wants_standby and len(able) == 1 and not absent:
        what = (
            "has the only controller" if len(controllers) == 1 else "has a controller that no other replaces by itself"
        )
        text = f"{able[0]} {what}, so no server restarts elsewhere if it fails"
        yield Finding(Level.WELL, text, f"run {_AUTOMATIC}", "one-controller")


def controllers_without(
    controllers: Sequence[Controller], addresses: Collection[str], *, has_store: bool = True
) -> Permission:
    """Whether a controller is active without these machines. The reason is empty if the cluster has none."""
    lost = [one for one in controllers if one.answers and one.address in addresses]
    left = [one for one in controllers if one.answers and one.address not in addresses]
    if left and not has_store and all(one.failover == "automatic" for one in left):
        return Permission(False, "no controller would be active, because the store would have no majority")
    if active := [one.node for one in left if one.active]:
        return Permission(True, f"the controller of {active[0]} stays active")
    is_manual = any(one.active and one.failover == "manual" for one in lost)
    if ready := [one.node for one in left if one.takes_over and not is_manual]:
        return Permission(True, f"the controller of {listed(ready, 'or')} would take over")
    if old := [one.node for one in left if one.active is None]:
        return Permission(not lost, f"the controller of {listed(old, 'and')} is too old to report its role")
    if left:
        return Permission(False, f"no controller would take over until you run {_PROMOTE} on {left[0].node}")
    if lost:
        who = f"{lost[0].node} has the only controller" if len(lost) == 1 else "no controller would be left"
        return Permission(False, f"{who}, so servers could not be managed or restarted elsewhere")
    return Permission(not controllers, "no controller answers" if controllers else "")


def _remedy(controllers: Sequence[Controller], absent: Sequence[str]) -> str:
    if ready := [one.node for one in controllers if one.takes_over]:
        return f"{listed(ready, 'or')} should take over shortly; see `ringstead controller status`"
    steps = [f"start {listed(absent, 'and')}"] if absent else []
    if standby := next((one for one in controllers if one.answers), None):
        command = "`ringstead controller status`" if standby.problem else _PROMOTE
        steps.append(f"run {command} on {standby.node}")
    elif controllers:
        steps.append(f"see the controller's log on {controllers[0].node}")
    return ", or ".join(steps) or f"run {_AUTOMATIC}"
