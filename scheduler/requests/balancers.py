"""Requests about load balancers."""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.balancers import BalancerJson, BalancerRecordJson
    from scheduler.answers.networks import BalancerDetails
    from scheduler.networks.balancers.wanted import (
        ListenerSettings,
        MemberSettings,
        MonitorSettings,
        NewListener,
        NewMember,
        NewMonitor,
        NewPool,
        PoolSettings,
        Settings,
        Vip,
    )
    from scheduler.records.network.balancers import BalancerRecord


class ListBalancers(
    Request["tuple[BalancerDetails, ...]", AnswerJson["list[BalancerJson]"]], action="load-balancer.list"
):
    """List all load balancers, or those of a project."""

    project: str = ""
    id: str = ""
    """The id of a load balancer, or of one of its parts."""


class ShowBalancer(Request["BalancerDetails", AnswerJson["BalancerJson"]], action="load-balancer.show"):
    name: str
    project: str = ""


class CreateBalancer(InProject["BalancerRecord", AnswerJson["BalancerRecordJson"]], action="load-balancer.create"):
    """A load balancer with all its parts, or nothing. A listener may name one of `pools`.

    Without `security_groups`, a new port is not filtered, and a port that exists keeps its groups.
    """

    vip: Vip
    listeners: tuple[NewListener, ...] = ()
    pools: tuple[NewPool, ...] = ()
    security_groups: tuple[str, ...] = ()
    settings: Settings = deferred(lambda: Settings())
    provider: str = ""
    any_name: bool = False
    id: str = field(default="", kw_only=True)


class UpdateBalancer(InProject["BalancerRecord", AnswerJson["BalancerRecordJson"]], action="load-balancer.update"):
    """A disabled load balancer keeps its address and closes its listeners. None stays as it is."""

    settings: Settings = deferred(lambda: Settings())
    security_groups: tuple[str, ...] | None = None


class DeleteBalancer(InProject["BalancerRecord", AnswerJson["BalancerRecordJson"]], action="load-balancer.delete"):
    """Delete a load balancer, with its parts unless `cascade` is off.

    Its floating address and certificates stay with the project.
    """

    cascade: bool = True


class AddListener(InProject[str], action="load-balancer.listener-add"):
    """Add a listener on another port."""

    wanted: NewListener
    id: str = field(default="", kw_only=True)


class UpdateListener(InProject[str], action="load-balancer.listener-update"):
    """A listener's protocol and port can't be changed."""

    listener: str
    settings: ListenerSettings = deferred(lambda: ListenerSettings())


class RemoveListener(InProject[str], action="load-balancer.listener-remove"):
    """Remove a listener. With `with_pool`, its pool goes too, unless another listener uses it."""

    listener: str
    with_pool: bool = False


class AddMemberPool(InProject[str], action="load-balancer.pool-add"):
    """Add a pool for a listener that has none, or for none yet."""

    wanted: NewPool
    listener: str = ""
    id: str = field(default="", kw_only=True)


class UpdateMemberPool(InProject[str], action="load-balancer.pool-update"):
    """Change anything but a pool's protocol."""

    member_pool: str = ""
    settings: PoolSettings = deferred(lambda: PoolSettings())


class RemoveMemberPool(InProject[str], action="load-balancer.pool-remove"):
    """Delete a pool with its members and monitor."""

    member_pool: str = ""


class AddMonitor(InProject[str], action="load-balancer.monitor-add"):
    """Add a monitor for a pool that has none; with `replaces`, for any."""

    member_pool: str = ""
    wanted: NewMonitor = deferred(lambda: NewMonitor())
    replaces: bool = False
    id: str = field(default="", kw_only=True)


class UpdateMonitor(InProject[str], action="load-balancer.monitor-update"):
    """Change anything but a monitor's kind."""

    member_pool: str = ""
    settings: MonitorSettings = deferred(lambda: MonitorSettings())


class RemoveMonitor(InProject[str], action="load-balancer.monitor-remove"):
    """All of the pool's members then get connections, whether they answer or not."""

    member_pool: str = ""


class AddMembers(InProject[tuple[str, ...]], action="load-balancer.member-add"):
    """Add all of the members, or none."""

    members: tuple[NewMember, ...]
    member_pool: str = ""
    ids: tuple[str, ...] = field(default=(), kw_only=True)


class SetMembers(InProject[tuple[str, ...]], action="load-balancer.member-set"):
    """Make these the pool's members, in one step. With `additive`, the others stay."""

    members: tuple[NewMember, ...]
    member_pool: str = ""
    additive: bool = False


class UpdateMember(InProject[str], action="load-balancer.member-update"):
    """Anything but its address and port. Without `member_pool`, it is looked for in all pools."""

    member: str
    member_pool: str = ""
    settings: MemberSettings = deferred(lambda: MemberSettings())
    confirmed: bool = field(default=False, kw_only=True)
    """Fail as UNAVAILABLE if the change is recorded, but its host has not acted on it."""


class RemoveMember(InProject[str], action="load-balancer.member-remove"):
    """Remove a member. Without `member_pool`, it is looked for in all pools."""

    member: str
    member_pool: str = ""
