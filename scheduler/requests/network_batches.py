"""Requests about several network resources in one transaction."""

from __future__ import annotations

from typing import TYPE_CHECKING

from scheduler.requests.base import Request

if TYPE_CHECKING:
    from scheduler.answers.networks import NetworkDetails, SubnetDetails
    from scheduler.records.network.networks import PortRecord, RuleRecord, SecurityGroupRecord
    from scheduler.requests.networks import CreateNetwork, CreateProjectNetwork, CreateSubnet
    from scheduler.requests.ports import CreatePort
    from scheduler.requests.security_groups import AddRules, CreateSecurityGroup


class CreateNetworks(Request["tuple[NetworkDetails, ...]"], action="network.create-batch"):
    """Answers with the `provided` ones first. They come first so that no other takes the VLAN or VNI that they name."""

    project: str
    provided: tuple[CreateNetwork, ...] = ()
    allocated: tuple[CreateProjectNetwork, ...] = ()


class CreateSubnets(Request["tuple[SubnetDetails, ...]"], action="subnet.create-batch"):
    """Answered when the hosts serve them."""

    project: str
    wanted: tuple[CreateSubnet, ...] = ()


class CreatePorts(Request["tuple[PortRecord, ...]"], action="port.create-batch"):
    """Create ports without servers."""

    project: str
    wanted: tuple[CreatePort, ...] = ()


class CreateSecurityGroups(Request["tuple[SecurityGroupRecord, ...]"], action="security-group.create-batch"):
    """Groups with the cluster's default rules."""

    project: str
    wanted: tuple[CreateSecurityGroup, ...] = ()


class AddRulesToGroups(Request["tuple[RuleRecord, ...]"], action="security-group.allow-batch"):
    """Answered when the hosts enforce them."""

    project: str
    wanted: tuple[AddRules, ...] = ()
