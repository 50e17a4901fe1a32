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
    """Whether the text is a valid host name, with or without a final dot."""
    if len(text) > 255:
        return False
    labels = text.removesuffix(".").split(".")
    return all(re.fullmatch(r"(?!-)[A-Za-z0-9-]{1,63}(?<!-)", each) for each in labels)


def _is_json(text: str) -> bool:
    """Return True if the text is JSON. Raises ValueError if it is not."""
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
    """Return a message if the text lacks the format `name` of `FORMATS`, else an empty string. An empty text passes."""
    noun, test = FORMATS[name]
    try:
        is_valid = not text or test(text)
    except (ValueError, LookupError, OSError, RecursionError):
        is_valid = False
    return "" if is_valid else f"the value must be {noun}"


@dataclass(frozen=True, slots=True)
class Constraint:
    """One rule for a parameter's value.

    `rule` is what the template writes under the key `kind`, with its values converted.
    """

    kind: str
    rule: Any
    description: str
    pattern: Pattern | None = None

    def problem(self, value: Any, meter: Meter) -> str:
        """Return why a value breaks this constraint, or an empty string if it meets it."""
        rule = self.rule
        items = value if isinstance(value, list) else [value]
        meter.spend(NODE_BYTES)
        meter.weigh([rule, value])
        match self.kind:
            case "range":
                if bounds := outside(value, rule.get("min"), rule.get("max")):
                    return f"the value must be {bounds}"
            case "length":
                size = len(value) if isinstance(value, str | list | dict) else 0
                if bounds := outside(size, rule.get("min"), rule.get("max")):
                    return f"the length must be {bounds}"
            case "modulo":
                if (value - rule["offset"]) % rule["step"]:
                    return f"the value must be a multiple of {rule['step']}, plus {rule['offset']}"
            case "allowed_values":
                given = set(map(_folded, items))
                allowed = set(map(_folded, rule))
                if not given <= allowed:
                    listed = ", ".join(map(str, rule))
                    return f"the value must be one of {brief(listed)}"
            case "allowed_pattern":
                if self.pattern and not self.pattern.matches(value, meter):
                    return f"the value must match {brief(rule)}"
            case "custom_constraint" if rule in FORMATS:
                for each in items:
                    if problem := format_problem(rule, str(each)):
                        return problem
        return ""


def _folded(value: object) -> object:
    """Return the strings `True` and `False` in lower case, and any other value as it is.

    Heat's clients read YAML themselves, so one side of a comparison may have lost its spelling.
    """
    if isinstance(value, str) and value in ("True", "False"):
        return value.lower()
    return value


def parse_constraints(entry: object, parameter_type: str, meter: Meter) -> list[Constraint]:
    """Parse one item of a parameter's `constraints`, which may hold several. Raises BadProperty."""
    rules = dict(as_map(entry, keys=(*_TYPES, "description"), what="constraint"))
    description = str(rules.pop("description", None) or "")
    if not rules:
        raise BadProperty(f"this has no constraint; add one of {', '.join(_TYPES)}")
    constraints = []
    for kind, written in rules.items():
        rule = _rule(kind, written, parameter_type)
        pattern = Pattern(written, meter) if kind == "allowed_pattern" else None
        constraints.append(Constraint(kind, rule, description, pattern))
    return constraints


def _rule(kind: str, rule: Any, parameter_type: str) -> Any:
    """Check what a template writes under a constraint's key, and return it with converted values. Raises BadProperty."""
    if parameter_type not in _TYPES[kind]:
        raise BadProperty(f"{kind} applies only to parameters of type {' or '.join(_TYPES[kind])}", kind)
    if kind in ("range", "length"):
        given = as_map(rule, kind, keys=("min", "max"))
        bounds = {key: to_number(each) for key, each in given.items() if each is not None}
        if not bounds:
            raise BadProperty(f"{kind} needs min or max", kind)
        return bounds
    if kind == "modulo":
        given = as_map(rule, kind, keys=("step", "offset"))
        steps = {key: to_integer(each) for key, each in given.items()}
        if not steps.get("step") or "offset" not in steps:
            raise BadProperty("modulo needs an offset, and a step other than 0", kind)
        return steps
    if kind == "allowed_values":
        convert = SCALARS.get(parameter_type, to_string)
        return [convert(each) for each in as_list(rule, kind)]
    text = as_text(rule, kind)
    names_resource = "." in text  # such as nova.flavor
    if kind == "custom_constraint" and not names_resource and text not in FORMATS:
        raise unknown("custom constraint", rule, FORMATS, kind)
    return rule
