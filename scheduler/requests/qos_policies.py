"""Requests about QoS policies of networks and ports."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from scheduler.requests.base import AnswerJson, InProject, Keys, Request, deferred

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import QosPolicyJson, QosRecordJson
    from scheduler.answers.networks import QosPolicyDetails
    from scheduler.networks.operations.notes import Notes
    from scheduler.records.network.networks import Direction
    from scheduler.records.network.qos import BandwidthLimitRecord, QosPolicyRecord


class CanLimitBandwidth(Request[bool], action="qos-policy.status"):
    """Whether the cluster has hosts that enforce QoS policies."""


class ListQosPolicies(
    Request["tuple[QosPolicyDetails, ...]", AnswerJson["list[QosPolicyJson]"]], action="qos-policy.list"
):
    """All policies, or those that a project can use."""

    project: str = ""
    id: str = ""
    keys: Keys = ()


@dataclass(frozen=True, slots=True)
class Limit:
    """See `BandwidthLimitRecord`."""

    direction: Direction
    rate_kbps: int
    burst_kbit: int = 0


class CreateQosPolicy(InProject["QosPolicyDetails", AnswerJson["QosPolicyJson"]], action="qos-policy.create"):
    """Create a policy of bandwidth limits. With `any_name`, the name may be empty or in use."""

    limits: tuple[Limit, ...] = ()
    shared: bool = False
    is_default: bool = False
    notes: Notes = deferred(lambda: Notes())
    any_name: bool = False
    id: str = field(default="", kw_only=True)


class UpdateQosPolicy(InProject["QosPolicyDetails", AnswerJson["QosPolicyJson"]], action="qos-policy.update"):
    """Change a policy.

    None stays as it is. Each of `limits` replaces that of its direction, and with a rate of 0 removes it.
    """

    new_name: str | None = None
    shared: bool | None = None
    is_default: bool | None = None
    limits: tuple[Limit, ...] = ()
    notes: Notes = deferred(lambda: Notes())


class DeleteQosPolicy(InProject["QosPolicyRecord", AnswerJson["QosRecordJson"]], action="qos-policy.delete"):
    """Delete an unused policy."""


class AddBandwidthLimit(InProject["BandwidthLimitRecord"], action="qos-policy.limit-add"):
    """Add a limit for a direction that the policy does not limit yet."""

    limit: Limit
    id: str = field(default="", kw_only=True)


class UpdateBandwidthLimit(InProject["BandwidthLimitRecord"], action="qos-policy.limit-update"):
    """The policy's limit with the id `rule`. None stays as it is."""

    rule: str
    direction: Direction | None = None
    rate_kbps: int | None = None
    burst_kbit: int | None = None


class RemoveBandwidthLimit(InProject["BandwidthLimitRecord"], action="qos-policy.limit-remove"):
    """The policy's limit with the id `rule`."""

    rule: str
