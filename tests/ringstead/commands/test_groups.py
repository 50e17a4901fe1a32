"""The help and the synonyms of every command group."""

from __future__ import annotations

import click
import pytest

from ringstead.cli import cli
from ringstead.commands.groups import Group
from tests.support.command_line import call, every_command

UNARRANGED_MAX = 11
HELP_COLUMNS = 78
"""What click uses of a terminal with 80 columns."""


@pytest.fixture(scope="module")
def groups():
    return {path: command for path, command in every_command(cli) if isinstance(command, click.Group)}


def test_every_command_has_a_whole_summary_on_one_line(groups):
    """At 80 columns, each command is listed once, with a full sentence."""
    wrong = []
    for path, group in groups.items():
        assert isinstance(group, Group), path
        text = group.get_help(click.Context(group, terminal_width=HELP_COLUMNS))
        rows = [line.split(maxsplit=1) for line in text.splitlines()]
        for name, summary in group.summaries().items():
            if rows.count([name, summary]) != 1 or not summary.endswith(".") or summary.endswith("..."):
                wrong.append(f"{path} {name}")
    assert wrong == []


def test_large_groups_are_arranged_by_task(groups):
    """No heading has a long list, and a group with headings leaves no command over."""
    for path, group in groups.items():
        assert "Other commands" not in group.sections(), path
        assert max(map(len, group.sections().values())) <= UNARRANGED_MAX, path


def test_create_and_delete_work_wherever_add_and_remove_do(groups):
    """Only `ring create` has a meaning of its own."""
    different = []
    for path, group in groups.items():
        for name, command in group.commands.items():
            verb, dash, noun = name.partition("-")
            typed = {"add": "create", "remove": "delete"}.get(verb, verb) + dash + noun
            if group.get_command(click.Context(group), typed) is not command:
                different.append(f"{path} {typed}")
    assert different == ["ring create"]


def test_remove_never_stands_for_delete():
    """Someone who means to detach an address must not lose it."""
    assert "No such command" in call(cli, ["floating-ip", "remove", "192.0.2.1"]).error


def test_ring_delete_removes_only_the_named_device(tmp_path):
    """It is not taken for a file name, and is not the reverse of `ring create`."""

    def ring(line):
        return call(cli, ["ring", str(tmp_path / "ring.toml"), *line.split()])

    ring("create 4 1 0")
    ring("add z1-127.0.0.1:6200/a 1 z1-127.0.0.1:6200/b 1")
    assert "say which devices" in ring("delete").error
    assert ring("delete d1").code == 0
    assert ring("search d0").code == 0
