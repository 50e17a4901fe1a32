"""Commands write their own entries for the audit log. No cluster runs here, so the entries stay in the spool."""

from __future__ import annotations

import json
import os
import pwd
from collections.abc import Iterator

import click
import pytest

from proxy.audit.log import AuditEntry
from ringstead.cli import cli
from ringstead.commands.audit import kinds
from ringstead.commands.audit.arguments import arguments_text
from ringstead.commands.audit.context import AuditedContext, command_name, given_parameters
from ringstead.commands.options import data_option
from tests.support.command_line import call


def contexts(ctx: click.Context) -> Iterator[click.Context]:
    """One for each command that can be run."""
    group = ctx.command
    if ctx.parent and getattr(group, "invoke_without_command", True):
        yield ctx
    if isinstance(group, click.Group):
        for name in group.list_commands(ctx):
            yield from contexts(click.Context(group.get_command(ctx, name), ctx))


@pytest.fixture(scope="module")
def commands() -> dict[str, click.Command]:
    return {command_name(ctx): ctx.command for ctx in contexts(click.Context(cli))}


@pytest.fixture
def spooled(tmp_path, monkeypatch):
    """Gives the entries that wait in ./data."""
    monkeypatch.setattr(click.Command, "context_class", AuditedContext)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RINGSTEAD_NODE", str(tmp_path / "node.toml"))
    monkeypatch.setenv("SUDO_USER", "ann")
    (folder := tmp_path / "data/run").mkdir(parents=True)
    (tmp_path / "data/cluster.key").touch()
    return lambda: [
        AuditEntry.of(json.loads(path.read_text().splitlines()[-1])) for path in sorted(folder.glob("*.audit"))
    ]


def run_new_command(function):
    return call(click.Group(commands=[click.command("new")(data_option(lambda data: function()))]), ["new"])


def test_every_command_is_classed_as_changing_or_reading(commands):
    """A new command has to be added to ringstead/commands/audit/kinds.py, unless it has one of the usual verbs."""
    assert [name for name in commands if kinds.is_change(name, ()) is None] == []
    assert {*kinds.READING, *kinds.CHANGING, *kinds.READING_WITH_ONLY} <= commands.keys()
    for name, parameters in kinds.READING_WITH_ONLY.items():
        assert set(parameters) < {parameter.name for parameter in commands[name].params}, name


def test_every_changing_command_can_be_recorded(commands):
    """It says which cluster it is about, and has no context of its own that would bypass the hook."""
    for name, command in commands.items():
        assert command.context_class is click.Command.context_class, name
        if kinds.is_change(name, ["anything"]) and not name.startswith(kinds.ON_THIS_NODE):
            assert "data" in {parameter.name for parameter in command.params}, name


@pytest.mark.parametrize(
    ("name", "words", "changes"),
    [
        ("bucket quota", "photos --json", False),
        ("bucket quota", "photos --size 1GiB", True),
        ("bucket default-cors", "", False),
        ("bucket default-cors", "*", True),
        ("bucket storage-policy", "photos", False),
        ("daemon", "auditor", False),
        ("daemon", "auditor show", False),
        ("daemon", "auditor pause", True),
        ("quota", "--servers 0", True),
        ("host rebalance", "--dry-run", False),
    ],
)
def test_parameters_decide_for_commands_that_also_show(commands, name, words, changes):
    """Showing a setting is no change, and neither is a dry run."""
    assert kinds.is_change(name, given_parameters(commands[name].make_context(name, words.split()))) is changes


@pytest.mark.parametrize(
    ("name", "words", "text"),
    [
        (
            "user add",
            "a:b@c.org --admin --secret-key S --password S",
            "a:b@c.org --admin --secret-key *** --password ***",
        ),
        ("user set", "bob --disable", "bob --disable"),
        ("node join", f"S /a rs1{'s' * 60} --address ::1 --zone z1", "*** /a *** --address ::1 --zone z1"),
        ("notify add", "chat https://example.org/hooks/S?key=S", "chat https://example.org/***"),
        ("notify add", "chat example.org/S", "chat example.org/***"),
        ("notify add", "queue amqp://bob:S@S@example.org:5672", "queue amqp://example.org:5672"),
        ("notify add", "queue amqp://bob:1/S@example.org", "queue ***"),
        ("image create", "debian https://example.org/a?Signature=S", "debian https://example.org/***"),
        ("server set", "web --property key=S", "web --property ***"),
    ],
)
def test_secrets_are_hidden(commands, name, words, text):
    """So are options that are not known to be harmless, and all of a URL but its host."""
    ctx = commands[name].make_context(name, words.split())
    assert arguments_text(given_parameters(ctx), ctx.params) == text


def test_an_entry_says_who_did_what(spooled):
    """A failed change is recorded; reading and help are not."""
    for words in ("user list", "user add --help", "user add bob --project shop"):
        code = call(cli, words.split()).code
    [entry] = spooled()
    assert (entry.user, entry.client) == (f"{pwd.getpwuid(os.getuid()).pw_name} (sudo by ann)", os.uname().nodename)
    assert (entry.action, entry.target, entry.project) == ("ringstead user add", "bob --project shop", "shop")
    assert (entry.outcome, entry.message) == ("failed", f"Exit code {code}.")


@pytest.mark.parametrize(
    "words", ["key rotate a --config ../proxy.toml", "rebalance --data ../data pause", "node token", "key rotate a"]
)
def test_the_spool_is_found_in_every_kind_of_cluster(spooled, tmp_path, monkeypatch, words):
    """By a service's settings, by the option of a group, and by node.toml."""
    (tmp_path / "proxy.toml").write_text('socket_dir = "data/run"')
    if "--" not in words:
        (tmp_path / "node.toml").write_text('state_dir = "data"')
    monkeypatch.chdir(tmp_path / "data")
    call(cli, words.split())
    assert len(spooled()) == 1


def test_a_command_is_on_record_before_it_runs(spooled):
    """So a kill leaves an entry. This also holds for a command that nobody has classed."""
    seen = []
    run_new_command(lambda: seen.extend(spooled()))
    assert [entry.status for entry in seen + spooled()] == [499, 200]


def test_the_outcome_follows_the_exit_code(spooled):
    """A command may return the code, or exit with it."""
    context = click.get_current_context
    for ending in (
        lambda: 0,
        lambda: 1,
        lambda: context().exit(0),
        lambda: context().exit(2),
        lambda: context().abort(),
    ):
        run_new_command(ending)
    assert [entry.status for entry in spooled()] == [200, 500, 200, 400, 499]


def test_a_command_that_cannot_be_recorded_says_so(spooled, tmp_path):
    """It still does its work, and succeeds."""
    (tmp_path / "data/run").rmdir()
    answer = run_new_command(lambda: click.echo("done"))
    assert (answer.code, answer.out) == (0, "done\n")
    assert answer.error.startswith("warning: this command is not in the audit log")
