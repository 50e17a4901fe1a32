"""`ringstead qos`."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.options import combined, given
from ringstead.commands.cloud.printing import ColumnsOf, short
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.groups import Group
from ringstead.errors import UsageError
from scheduler.requests.base import AnswerJson
from scheduler.requests.networks import UpdateNetwork
from scheduler.requests.ports import UpdatePort
from scheduler.requests.qos_policies import CreateQosPolicy, DeleteQosPolicy, Limit, ListQosPolicies, UpdateQosPolicy

if TYPE_CHECKING:
    from scheduler.answers.as_json.networks import QosLimitJson, QosPolicyJson, QosRecordJson

    class FlatPolicy(QosRecordJson):
        """A policy as `--json` prints it."""

        limits: list[QosLimitJson]


_KILOBITS: Final = {"G": 1_000_000, "M": 1_000, "k": 1}
_DIRECTIONS: Final = ("egress", "ingress")


def _kilobits(text: str) -> int:
    """Parse a rate or burst such as `100Mbit` into kilobits. Raises BadParameter, also for 0."""
    match = re.fullmatch(r"([0-9]{1,10}(?:\.[0-9]{1,6})?)([kmg])(?:bit(?:/s)?)?", text.strip().lower())
    kilobits = 0
    if match:
        number, unit = match.groups()
        kilobits = int(Decimal(number) * _KILOBITS.get(unit.upper(), 1))
    if not kilobits:
        raise click.BadParameter("write it like 500kbit, 100Mbit or 1Gbit, with a burst like 100Mbit:8Mbit, or none")
    return kilobits


def _limit(context: click.Context, parameter: click.Parameter, value: str | None) -> tuple[int, int] | None:
    """Parse `RATE[:BURST]` into both in kilobits. `none` is two zeros, which remove the limit."""
    if value is None:
        return None
    if value.lower() == "none":
        return 0, 0
    rate, _, burst = value.partition(":")
    return _kilobits(rate), _kilobits(burst) if burst else 0


_policy_options = combined(
    click.option(
        "--egress", callback=_limit, metavar="RATE[:BURST]", help="Outgoing limit of each port: 100Mbit, or none."
    ),
    click.option("--ingress", callback=_limit, metavar="RATE[:BURST]", help="Incoming limit of each port."),
    click.option("--shared/--no-shared", default=None, help="All projects may use it."),
    click.option("--default/--no-default", "is_default", default=None, help="Apply it to the project's new networks."),
)


def _take_limits(options: dict[str, Any]) -> tuple[Limit, ...]:
    """Remove `--egress` and `--ingress` from a command's options, and return the limits that they give."""
    from scheduler.records.network.networks import Direction

    limits = []
    for direction in _DIRECTIONS:
        rate_and_burst = options.pop(direction)
        if rate_and_burst:
            limits.append(Limit(Direction(direction), *rate_and_burst))
    return tuple(limits)


def _flat(details: QosPolicyJson) -> FlatPolicy:
    return {**details["record"], "limits": details["limits"]}


def _rate_text(policy: FlatPolicy, direction: str) -> str:
    """Return a policy's rate in one direction, such as `100 Mbit/s`, or `no limit`."""
    rates_kbps = {each["direction"]: each["rate_kbps"] for each in policy["limits"]}
    rate_kbps = rates_kbps.get(direction, 0)
    for unit, kilobits in _KILOBITS.items():
        if rate_kbps >= kilobits:
            return f"{rate_kbps / kilobits:.10g} {unit}bit/s"
    return "no limit"


def _scope_text(policy: FlatPolicy) -> str:
    words = []
    if policy["shared"]:
        words.append("shared")
    if policy["is_default"]:
        words.append("default")
    return ", ".join(words) or "private"


def _say_policy(session: Session, answer: AnswerJson[QosPolicyJson]) -> None:
    policy = _flat(answer["answer"])
    limits = ", ".join(f"{each} {_rate_text(policy, each)}" for each in _DIRECTIONS)
    session.say({"qos_policy": policy}, f"QoS policy {policy['name']}: {limits}")


@click.group(cls=Group)
def qos() -> None:
    """Bandwidth limits for ports and networks."""


@qos.command()
@click.argument("name")
@_policy_options
@owner_command
def create(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Create a QoS policy."""
    limits = tuple(each for each in _take_limits(wanted) if each.rate_kbps)
    _say_policy(session, session.send(CreateQosPolicy(name, project, limits, **given(**wanted))))


@qos.command(name="set")
@click.argument("name")
@_policy_options
@owner_command
def set_(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Change a QoS policy, for all ports that have it."""
    limits = _take_limits(wanted)
    request = UpdateQosPolicy(name, project, limits=limits, **given(**wanted))
    _say_policy(session, session.send(request))


_COLUMNS: ColumnsOf[FlatPolicy] = {
    "ID": lambda each: short(each["id"]),
    "NAME": lambda each: each["name"],
    "PROJECT": lambda each: each["project"],
    "EGRESS": lambda each: _rate_text(each, "egress"),
    "INGRESS": lambda each: _rate_text(each, "ingress"),
    "SCOPE": _scope_text,
}
list_ = list_command(
    qos,
    ListQosPolicies,
    "List QoS policies.",
    lambda answer: [_flat(each) for each in answer["answer"]],
    _COLUMNS,
    right=["EGRESS", "INGRESS"],
)


def _target_options(function: Any) -> Any:
    function = click.option("--port", metavar="PORT", help="One port; its policy replaces its network's.")(function)
    return click.option("--network", metavar="NAME", help="Each server's port on this network.")(function)


def _assign(session: Session, policy: str, project: str, network: str, port: str) -> None:
    """Give either a network or a port a QoS policy, or take it away if `policy` is empty. Print the result."""
    if bool(network) == bool(port):
        raise UsageError("give either --network or --port")
    outcome = f"has QoS policy {policy}" if policy else "has no QoS policy"
    if network:
        network_record = session.send(UpdateNetwork(network, project, qos_policy=policy))["answer"]
        session.say({"network": network_record}, f"network {network} {outcome}")
    else:
        port_record = session.send(UpdatePort(port, project, qos_policy=policy))["answer"]
        session.say({"port": port_record}, f"port {port} {outcome}")


@qos.command()
@click.argument("name")
@_target_options
@owner_command
def attach(session: Session, name: str, **target: Any) -> None:
    """Give a network or a port a QoS policy."""
    if not name:
        raise UsageError("the policy's name is empty; `ringstead qos detach` removes a policy")
    _assign(session, name, **target)


@qos.command()
@_target_options
@owner_command
def detach(session: Session, **target: Any) -> None:
    """Detach the QoS policy from a network or a port."""
    _assign(session, "", **target)


@qos.command()
@click.argument("name")
@owner_command
def delete(session: Session, **which: Any) -> None:
    """Delete an unused QoS policy."""
    deleted = session.send(DeleteQosPolicy(**which))["answer"]
    session.say({"qos_policy": deleted}, f"QoS policy {which['name']} is deleted")
