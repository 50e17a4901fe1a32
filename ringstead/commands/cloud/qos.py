"""`ringstead qos`."""

from __future__ import annotations

import re
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.client import (
    Controller,
    cloud_command,
    filled,
    given,
    owner_option,
    project_option,
    say,
    short,
    show_list,
)
from ringstead.commands.groups import Group
from ringstead.errors import UsageError

if TYPE_CHECKING:
    from scheduler.requests.qos_policies import Limit

_KILOBITS: Final = {"G": 1_000_000, "M": 1_000, "k": 1}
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


def _policy_options(function: Any) -> Any:
    for option in (
        click.option(
            "--default/--no-default", "is_default", default=None, help="Apply it to the project's new networks."
        ),
        click.option("--shared/--no-shared", default=None, help="All projects may use it."),
        click.option("--ingress", callback=_limit, metavar="RATE[:BURST]", help="Incoming limit of each port."),
        click.option(
            "--egress", callback=_limit, metavar="RATE[:BURST]", help="Outgoing limit of each port: 100Mbit, or none."
        ),
    ):
        function = option(function)
    return function


def _limits(options: dict[str, Any]) -> tuple[Limit, ...]:
    """Removes them from the options."""
    from scheduler.records.networks import Direction
    from scheduler.requests.qos_policies import Limit

    return tuple(Limit(Direction(each), *limit) for each in _DIRECTIONS if (limit := options.pop(each)))


def _flat(details: dict[str, Any]) -> dict[str, Any]:
    return {**details["record"], "limits": details["limits"]}


def _rate_text(policy: dict[str, Any], direction: str) -> str:
    rate = next((each["rate_kbps"] for each in policy["limits"] if each["direction"] == direction), 0)
    return next((f"{rate / size:.10g} {unit}bit/s" for unit, size in _KILOBITS.items() if rate >= size), "no limit")


def _say_policy(answer: dict[str, Any], *, as_json: bool) -> None:
    policy = _flat(answer["answer"])
    limits = ", ".join(f"{each} {_rate_text(policy, each)}" for each in _DIRECTIONS)
    say({"qos_policy": policy}, f"QoS policy {policy['name']}: {limits}", as_json=as_json)


@click.group(cls=Group)
def qos() -> None:
    """Bandwidth limits for ports and networks."""


@qos.command()
@click.argument("name")
@_policy_options
@owner_option
@cloud_command
def create(name: str, project: str, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Create a QoS policy."""
    from scheduler.requests.qos_policies import CreateQosPolicy

    limits = tuple(each for each in _limits(wanted) if each.rate_kbps)
    _say_policy(
        Controller(data, config).send(CreateQosPolicy(name, project, limits, **given(**wanted))), as_json=as_json
    )


@qos.command(name="set")
@click.argument("name")
@_policy_options
@owner_option
@cloud_command
def set_(name: str, project: str, data: Path, config: Path | None, as_json: bool, **wanted: Any) -> None:
    """Change a QoS policy, for all ports that have it."""
    from scheduler.requests.qos_policies import UpdateQosPolicy

    limits = _limits(wanted)
    request = UpdateQosPolicy(name, project, limits=limits, **given(**wanted))
    _say_policy(Controller(data, config).send(request), as_json=as_json)


@qos.command(name="list")
@project_option
@cloud_command
def list_(project: str | None, data: Path, config: Path | None, as_json: bool) -> None:
    """List QoS policies."""

    words = {"shared": "shared", "is_default": "default"}
    show_list(
        [
            _flat(each)
            for each in Controller(data, config).send_fields("ListQosPolicies", **filled(project=project))["answer"]
        ],
        {
            "ID": lambda each: short(each["id"]),
            "NAME": "name",
            "PROJECT": "project",
            "EGRESS": lambda each: _rate_text(each, "egress"),
            "INGRESS": lambda each: _rate_text(each, "ingress"),
            "SCOPE": lambda each: ", ".join(word for key, word in words.items() if each[key]) or "private",
        },
        right=["EGRESS", "INGRESS"],
        as_json=as_json,
    )


def _target_options(function: Any) -> Any:
    function = click.option("--port", metavar="PORT", help="One port; its policy replaces its network's.")(function)
    return click.option("--network", metavar="NAME", help="Each server's port on this network.")(function)


def _put(controller: Controller, policy: str, as_json: bool, project: str, network: str, port: str) -> None:
    from scheduler.requests.networks import UpdateNetwork
    from scheduler.requests.ports import UpdatePort

    if bool(network) == bool(port):
        raise UsageError("give either --network or --port")
    noun, update = ("network", UpdateNetwork) if network else ("port", UpdatePort)
    changed = controller.send(update(network or port, project, qos_policy=policy))["answer"]
    text = f"{noun} {network or port} has {f'QoS policy {policy}' if policy else 'no QoS policy'}"
    say({noun: changed}, text, as_json=as_json)


@qos.command()
@click.argument("name")
@_target_options
@owner_option
@cloud_command
def attach(name: str, data: Path, config: Path | None, as_json: bool, **target: Any) -> None:
    """Give a network or a port a QoS policy."""
    if not name:
        raise UsageError("the policy's name is empty; `ringstead qos detach` removes a policy")
    _put(Controller(data, config), name, as_json, **target)


@qos.command()
@_target_options
@owner_option
@cloud_command
def detach(data: Path, config: Path | None, as_json: bool, **target: Any) -> None:
    """Detach the QoS policy from a network or a port."""
    _put(Controller(data, config), "", as_json, **target)


@qos.command()
@click.argument("name")
@owner_option
@cloud_command
def delete(data: Path, config: Path | None, as_json: bool, **which: Any) -> None:
    """Delete an unused QoS policy."""
    from scheduler.requests.qos_policies import DeleteQosPolicy

    deleted = Controller(data, config).send(DeleteQosPolicy(**which))["answer"]
    say({"qos_policy": deleted}, f"QoS policy {which['name']} is deleted", as_json=as_json)
