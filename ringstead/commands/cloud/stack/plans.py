"""Prints a stack's plan."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Final

import click

from ringstead.commands.output import safe_text

if TYPE_CHECKING:
    from scheduler.answers.as_json.stacks import PlanJson

_SIGNS: Final = {
    "create": ("+", "green"),
    "update": ("~", "yellow"),
    "replace": ("!", "magenta"),
    "delete": ("-", "red"),
    "retain": ("<", "cyan"),
}


def print_plan(plan: PlanJson, *, err: bool = False) -> None:
    """Print what a plan does to each resource, then its summary, warnings and problems. With `err`, on standard error."""

    def line(text: str, colour: str = "") -> None:
        click.echo(safe_text(text, colour), err=err)

    changing = [each for each in plan["resources"] if each["action"] != "keep"]
    width = min(40, max((len(each["path"]) for each in changing), default=0))
    for each in changing:
        sign, colour = _SIGNS[each["action"]]
        doubt = "" if each["is_certain"] else "  (only if needed)"
        line(f"{sign} {each['action']:<7}  {each['path']:<{width}}  {each['type']}{doubt}", colour)
        for change in each["changes"]:
            forces = "  (forces replacement)" if change["replaces"] else ""
            line(f"    {change['name']}: {change['old']} -> {change['new']}{forces}")
        if each["reason"]:
            line(f"    {each['reason']}")
        if each["data_at_risk"]:
            line(f"    DESTROYS {each['data_at_risk']}", "red")
    counts = Counter(each["action"] for each in plan["resources"])
    summary = ", ".join(f"{counts[action]} to {action}" for action in (*_SIGNS, "keep") if counts[action])
    click.echo(f"\nPlan: {summary}." if changing else "No resource changes.", err=err)
    for warning in plan.get("warnings", ()):
        line(f"Warning: {warning}", "yellow")
    for problem in plan["problems"]:
        line(f"Problem: {problem}", "red")
