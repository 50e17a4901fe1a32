"""Warns of the stacks that a change of users or roles stops."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click

from ringstead.commands.output import safe_text
from ringstead.commands.running import ask_running, has_cloud
from scheduler.answers.scaling_stacks import UNCHECKED, ScalingStack, stopped_between, warning_of

TIMEOUT_S: Final = 10.0
"""The controller reads each user of a stack from the store."""


@contextmanager
def naming_stopped_stacks(data: Path, config: Path | None) -> Iterator[None]:
    """Name the stacks that stop within the block. A controller that does not answer prevents no change."""
    before = _scaling_stacks(data, config)
    yield
    after = _scaling_stacks(data, config) if before else before
    if before is None or after is None:
        if has_cloud(data, config):
            click.echo(f"warning: {UNCHECKED}", err=True)
    elif stopped := stopped_between(before, after):
        click.echo(safe_text(f"warning: {warning_of(stopped)}"), err=True)


def _scaling_stacks(data: Path, config: Path | None) -> list[ScalingStack] | None:
    answer = ask_running(data, config, "controller", "request", TIMEOUT_S, type="ListScalingStacks", fields={})
    if answer is None:
        return None
    return [ScalingStack(each["name"], each["project"], each["user"], each["has_rights"]) for each in answer["answer"]]
