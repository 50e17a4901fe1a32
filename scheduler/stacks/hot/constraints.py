"""The constraints of a parameter. Custom ones that name a resource are left to whoever can ask the cloud."""

from __future__ import annotations

import ipaddress
import json
import re
import zoneinfo
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from scheduler.stacks.hot.document import metered_json
from scheduler.stacks.hot.errors import as_list, as_map, as_text, brief, unknown
from scheduler.stacks.hot.limits import NODE_BYTES, Meter
from scheduler.stacks.hot.patterns import Pattern
from scheduler.stacks.hot.properties import SCALARS, outside, to_integer, to_number, to_string
from scheduler.stacks.hot.schema import BadProperty

_TYPES: Final = {
    "length": ("string", "comma_delimited_list", "json"),
    "range": ("number",),
    "modulo": ("number",),
    "allowed_values": ("string", "number", "boolean", "comma_delimited_list"),
    "allowed_pattern": ("string",),
    "custom_constraint": ("string", "number", "boolean", "comma_delimited_list", "json"),
}


def _is_dns_name(text: str) -> bool:
    labels = text.removesuffix(".").split(".")
    return len(text) <= 255 and all(re.fullmatch(r"(?!-)[A-Za-z0-9-]{1,63}(?<!-)", each) for each in labels)


def _is_json(text: str) -> bool:
    """Raises ValueError if it is not."""
    metered_json(text, json.JSONDecoder(), Meter())
    return True


FORMATS: Final[dict[str, tuple[str, Callable[[str], object]]]] = {
    "ip_addr": ("an IP address", ipaddress.ip_address),
    "net_cidr": ("a network such as 10.0.0.0/24", lambda text: "/" in text and ipaddress.ip_interface(text)),
    "ip_or_cidr": ("an IP address or network", ipaddress.ip_interface),
    "mac_addr": ("a MAC address", re.compile(r"(?i)[0-9a-f]{2}([-:][0-9a-f]{2}){5}").fullmatch),
    "dns_name": ("a DNS name", _is_dns_name),
    "rel_dns_name": ("a DNS name without a final dot", lambda text: _is_dns_name(text) and text[-1] != "."),
    "dns_domain": ("a DNS name with a final dot", lambda text: _is_dns_name(text) and text[-1] == "."),
    "iso_8601": ("a time such as 2030-01-31T12:00:00Z", datetime.fromisoformat),
    "timezone": ("a time zone such as Europe/Paris", zoneinfo.ZoneInfo),
    "json_string": ("JSON", _is_json),
    "cron_expression": ("a cron expression", re.compile(r"@[a-z]+|[\w*/,?#-]+( +[\w*/,?#-]+){4,5}").fullmatch),
}


def format_problem(name: str, text: str) -> str:
    """Empty if the text has this format, or is empty."""
    noun, test = FORMATS[name]
    try:
        is_valid = not text or test(text)
    except (ValueError, LookupError, OSError, RecursionError):
        is_valid = False
    return "" if is_valid else f"the value must be {noun}"


@dataclass(frozen=True, slots=True)
class Constraint:
    """`rule` is what the template writes under the key `kind`, with its values converted."""

    kind: str
    rule: Any
    description: str
    pattern: Pattern | None = None

    def problem(self, value: Any, meter: Meter) -> str:
        """Empty if the value meets it."""
        rule, items = self.rule, value if isinstance(value, list) else [value]
        meter.spend(NODE_BYTES)
        meter.weigh([rule, value])
        match self.kind:
            case "range" if bounds := outside(value, rule.get("min"), rule.get("max")):
                return f"the value must be {bounds}"
            case "length":
                size = len(value) if isinstance(value, str | list | dict) else 0
                return (bounds := outside(size, rule.get("min"), rule.get("max"))) and f"the length must be {bounds}"
            case "modulo" if (value - rule["offset"]) % rule["step"]:
                return f"the value must be a multiple of {rule['step']}, plus {rule['offset']}"
            case "allowed_values" if not set(map(_folded, items)) <= set(map(_folded, rule)):
                return f"the value must be one of {brief(', '.join(map(str, rule)))}"
            case "allowed_pattern" if self.pattern and not self.pattern.matches(value, meter):
                return f"the value must match {brief(rule)}"
            case "custom_constraint" if rule in FORMATS:
                return next(filter(None, (format_problem(rule, str(each)) for each in items)), "")
        return ""


def _folded(value: object) -> object:
    """Make `True` equal `true`. Heat's clients read YAML themselves, so one side may have lost its spelling."""
    return value.lower() if value in ("True", "False") and isinstance(value, str) else value


def parse_constraints(entry: object, parameter_type: str, meter: Meter) -> list[Constraint]:
    """The constraints in one item of a parameter's list. Raises BadProperty."""
    rules = dict(as_map(entry, keys=(*_TYPES, "description"), what="constraint"))
    description = str(rules.pop("description", None) or "")
    if not rules:
        raise BadProperty(f"this has no constraint; add one of {', '.join(_TYPES)}")
    return [
        Constraint(
            kind,
            _rule(kind, rule, parameter_type),
            description,
            Pattern(rule, meter) if kind == "allowed_pattern" else None,
        )
        for kind, rule in rules.items()
    ]


def _rule(kind: str, rule: Any, parameter_type: str) -> Any:
    if parameter_type not in _TYPES[kind]:
        raise BadProperty(f"{kind} applies only to parameters of type {' or '.join(_TYPES[kind])}", kind)
    if kind in ("range", "length"):
        given = as_map(rule, kind, keys=("min", "max"))
        if not (bounds := {key: to_number(each) for key, each in given.items() if each is not None}):
            raise BadProperty(f"{kind} needs min or max", kind)
        return bounds
    if kind == "modulo":
        steps = {key: to_integer(each) for key, each in as_map(rule, kind, keys=("step", "offset")).items()}
        if not steps.get("step") or "offset" not in steps:
            raise BadProperty("modulo needs an offset, and a step other than 0", kind)
        return steps
    if kind == "allowed_values":
        return list(map(SCALARS.get(parameter_type, to_string), as_list(rule, kind)))
    if "." not in as_text(rule, kind) and kind == "custom_constraint" and rule not in FORMATS:
        raise unknown("custom constraint", rule, FORMATS, kind)
    return rule
