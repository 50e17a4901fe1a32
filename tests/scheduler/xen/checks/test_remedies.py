"""Remedies name what exists, and errors lose their secrets."""

from __future__ import annotations

import re
from pathlib import Path

import click
import pytest

import scheduler
from ringstead.cli import cli
from scheduler.xen.api.errors import CLASSES, failure
from scheduler.xen.checks import remedies
from scheduler.xen.verbs.traffic import NOT_ENFORCED


def test_every_error_code_has_a_remedy() -> None:
    """And the table names no code that pools do not have."""
    assert all(remedies.remedy(failure([code], "p1"), "p1") for code in (*CLASSES, "NEVER_HEARD_OF"))
    unknown = remedies._BY_CODE.keys() - CLASSES.keys()
    assert {code for code in unknown if not code.startswith("SR_BACKEND_FAILURE_")} == {NOT_ENFORCED, "PIF_VLAN_EXISTS"}


def test_remedies_name_only_commands_and_options_that_exist() -> None:
    """In all the files of the check."""
    root = Path(scheduler.__file__).parent
    files = [*root.glob("xen/checks/*.py"), *root.glob("exercise/*.py"), *root.glob("**/pool_check.py")]
    lines = {line for file in files for line in re.findall(r"`ringstead ([^`]+)`", file.read_text())}
    assert len(lines) >= 6
    for line in lines:
        command: click.Command = cli
        for word in line.split():
            if isinstance(command, click.Group):
                command = command.get_command(click.Context(command), word)
                assert command is not None, line
            elif word.startswith("--"):
                assert any(word in each.opts for each in command.params), line


@pytest.mark.parametrize(
    ("text", "password", "shown"),
    [
        ("mount failed for user admin with hunter2!", "hunter2!", "mount failed for user admin with ***"),
        ("xhunter2!x", "hunter2!", "x***x"),
        ("no route to a host", "a", "no route to *** host"),
        ("HANDLE_INVALID (OpaqueRef:0a1b-22)", "pw", "HANDLE_INVALID (OpaqueRef:***)"),
        ("GET /export?session_id=abc&vdi=1", "pw", "GET /export?session_id=***&vdi=1"),
        ("{'chappassword': 'two words', 'target': 'san'}", "pw", "{'chappassword': ***, 'target': 'san'}"),
        ("-o username=nas,password=s3cr3t,vers=3", "pw", "-o username=nas,password=***,vers=3"),
        ("cannot open smb://nas:s3cr3t@files/vms", "pw", "cannot open smb://***@files/vms"),
        ("two\nlines \x1b[2J", "", "two lines ?[2J"),
    ],
)
def test_secrets_are_taken_out(text: str, password: str, shown: str) -> None:
    """The pool's password, references, and what storage plugins quote of their configuration."""
    assert remedies.without_secrets(text, password) == shown


def test_a_host_that_waits_for_its_reboot_is_not_sent_to_host_enable() -> None:
    """`xe host-enable` fails with this very error."""
    assert "xe host-reboot" in remedies.remedy(failure(["HOST_DISABLED_UNTIL_REBOOT", "OpaqueRef:h"], "p1"), "p1")
