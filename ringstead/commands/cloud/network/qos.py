"""`ringstead qos`."""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Any, Final

import click

from ringstead.commands.cloud.options import combined, given
from ringstead.commands.cloud.printing import short
from ringstead.commands.cloud.resources import list_command
from ringstead.commands.cloud.session import Session, owner_command
from ringstead.commands.groups import Group
from ringstead.errors import UsageError
from scheduler.requests.networks import UpdateNetwork
from scheduler.requests.ports import UpdatePort
from scheduler.requests.qos_policies import CreateQosPolicy, DeleteQosPolicy, Limit, ListQosPolicies, UpdateQosPolicy

_KILOBITS: Final = {"G": 1_000_000, "M": 1_000, "k": 1}
_SCOPES: Final = {"shared": "shared", "is_default": "default"}
_DIRECTIONS: Final = ("egress", "ingress")


def _kilobits(text: str) -> int:
    match = re.fullmatch(r"([0-9]{1,10}(?:\.[0-9]{1,6})?)([kmg])(?:bit(?:/s)?)?", text.strip().lower())
    kilobits = match and int(Decimal(match[1]) * _KILOBITS.get(match[2].upper(), 1))
    if not kilobits:
        raise click.BadParameter("write it like 500kbit, 100Mbit or 1Gbit, with a burst like 100Mbit:8Mbit, or none")
    return kilobits


def _limit(context: click.Context, parameter: click.Parameter, value: str | None) -> tuple[int, int] | None:
    if value is None or value.lower() == "none":
        return None if value is None else (0, 0)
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


def _limits(options: dict[str, Any]) -> tuple[Limit, ...]:
    """Removes them from the options."""
    from scheduler.records.network.networks import Direction

    return tuple(Limit(Direction(each), *limit) for each in _DIRECTIONS if (limit := options.pop(each)))


def _flat(details: dict[str, Any]) -> dict[str, Any]:
    return {**details["record"], "limits": details["limits"]}


def _rate_text(policy: dict[str, Any], direction: str) -> str:
    rate = next((each["rate_kbps"] for each in policy["limits"] if each["direction"] == direction), 0)
    return next((f"{rate / size:.10g} {unit}bit/s" for unit, size in _KILOBITS.items() if rate >= size), "no limit")


def _say_policy(session: Session, answer: dict[str, Any]) -> None:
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
    limits = tuple(each for each in _limits(wanted) if each.rate_kbps)
    _say_policy(session, session.send(CreateQosPolicy(name, project, limits, **given(**wanted))))


@qos.command(name="set")
@click.argument("name")
@_policy_options
@owner_command
def set_(session: Session, name: str, project: str, **wanted: Any) -> None:
    """Change a QoS policy, for all ports that have it."""
    limits = _limits(wanted)
    request = UpdateQosPolicy(name, project, limits=limits, **given(**wanted))
    _say_policy(session, session.send(request))


list_ = list_command(
    qos,
    ListQosPolicies,
    "List QoS policies.",
    {
        "ID": lambda each: short(each["id"]),
        "NAME": "name",
        "PROJECT": "project",
        "EGRESS": lambda each: _rate_text(each, "egress"),
        "INGRESS": lambda each: _rate_text(each, "ingress"),
        "SCOPE": lambda each: ", ".join(word for key, word in _SCOPES.items() if each[key]) or "private",
    },
    right=["EGRESS", "INGRESS"],
    convert=lambda policies: [_flat(each) for each in policies],
)


def _target_options(function: Any) -> Any:
    function = click.option("--port", metavar="PORT", help="One port; its policy replaces its network's.")(function)
    return click.option("--network", metavar="NAME", help="Each server's port on this network.")(function)


def _put(session: Session, policy: str, project: str, network: str, port: str) -> None:
    if bool(network) == bool(port):
        raise UsageError("give either --network or --port")
    noun, update = ("network", UpdateNetwork) if network else ("port", UpdatePort)
    changed = session.send(update(network or port, project, qos_policy=policy))["answer"]
    text = f"{noun} {network or port} has {f'QoS policy {policy}' if policy else 'no QoS policy'}"
    session.say({noun: changed}, text)


@qos.command()
@click.argument("name")
@_target_options
@owner_command
def attach(session: Session, name: str, **target: Any) -> None:
    """Give a network or a port a QoS policy."""
    if not name:
        raise UsageError("the policy's name is empty; `ringstead qos detach` removes a policy")
    _put(session, name, **target)


@qos.command()
@_target_options
@owner_command
def detach(session: Session, **target: Any) -> None:
    """Detach the QoS policy from a network or a port."""
    _put(session, "", **target)


@qos.command()
@click.argument("name")
@owner_command
def delete(session: Session, **which: Any) -> None:
    """Delete an unused QoS policy."""
    deleted = session.send(DeleteQosPolicy(**which))["answer"]
    session.say({"qos_policy": deleted}, f"QoS policy {which['name']} is deleted")
