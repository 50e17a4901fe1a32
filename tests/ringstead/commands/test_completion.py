"""Shell completion, and the imports that decide how quick it and the list commands are."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ringstead.cli import cli
from ringstead.commands import running
from ringstead.commands.cluster import users
from ringstead.commands.completion import kinds, names, shells
from tests.support.cluster import TestCluster
from tests.support.command_line import call, every_command
from tests.support.waiting import until

HEAVY = {"trio", "numpy", "sqlalchemy", "cattrs", "structlog", "rich", "ringstead.settings.config"}
SHOW_MODULES = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
from ringstead.cli import main
main()
"""


@pytest.fixture(autouse=True)
def own_folders(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(names, "TIMEOUT_S", 60.0)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("RINGSTEAD_NODE", str(tmp_path / "node.toml"))
    for name in ("RINGSTEAD_DATA", "RINGSTEAD_PROJECT"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def complete(monkeypatch):
    """What bash is offered for a line. A colon or equals sign is a word of its own there."""

    def offered(line):
        monkeypatch.setenv("COMP_WORDS", f"ringstead {line}")
        monkeypatch.setenv("COMP_CWORD", str(len(line.split(" "))))
        return [each.removeprefix("plain,") for each in shells.answer(cli, "bash").splitlines()]

    return offered


@pytest.fixture(scope="module")
def filled_cluster(tmp_path_factory, real_processes):
    small = ("--zones", "1", "--devices-per-zone", "1", "--workers", "1")
    cluster = TestCluster(tmp_path_factory.mktemp("completion") / "data", *small, xen=True).start()
    try:
        storage = ["volume", "storage", "list", "--data", str(cluster.data)]
        until(lambda: "pool1" in call(cli, storage).out, "the simulated pool has storage")
        for line in (
            "user create shop:alice",
            "bucket create photos --project shop",
            "flavor create odd --vcpus 1 --memory 1G --disk 1G",
            "volume create disk --size 1G --project shop",
            "security-group create web",
        ):
            done = call(cli, [*line.split(), "--data", str(cluster.data)])
            assert done.code == 0, done
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def node(filled_cluster):
    """Commands find the cluster as they do on a node."""
    Path("node.toml").write_text(f'state_dir = "{filled_cluster.data}"\n')
    return filled_cluster


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("ser", ["serve", "server"]),
        ("node a", ["add-compute", "add-disk", "admit", "apply"]),
        ("user create bob --ro", ["--role"]),
        ("server create web --wait --storage ", ["local", "shared", "ring"]),
        ("server create web --storage = l", ["local"]),
        ("server create web --no-w", ["--no-wait"]),
        ("status --data ", ["dir,"]),
        ("config check ", ["file,"]),
        ("server show ", []),
        ("user show --config missing.toml ", []),
        ("nonsense x", ["xensim"]),
    ],
)
def test_completion_without_a_cluster(complete, capsys, line, expected):
    """Commands, options and choices need no cluster, and names are left out in silence."""
    assert complete(line) == expected
    assert capsys.readouterr() == ("", "")


@pytest.mark.medium
def test_every_command_completes_its_options(complete):
    """Each real command has a stand-in, and each exception in the table of kinds is about a real command."""
    commands = dict(every_command(cli))
    for path, command in commands.items():
        wanted = {word for param in command.params for word in param.opts if word[0] == "-" and not param.hidden}
        assert wanted <= set(complete(f"{path} -".strip())), path
    assert set(kinds.BY_COMMAND) <= set(commands)


@pytest.mark.parametrize("content", ["", "[]", '{"another release": {}}', None])
def test_a_useless_cache_is_ignored(complete, content):
    """The cache may be corrupt, stale or unwritable."""
    file = Path("cache/ringstead/completion/az.json")
    file.parent.mkdir(parents=True)
    file.mkdir() if content is None else file.write_text(content)
    assert complete("az ") == ["list"]


def test_names_that_a_shell_would_interpret_are_left_out(complete, monkeypatch):
    """A Swift container may have any name, and bash inserts completions unquoted."""
    found = ["$(date)", "a b", "a;b", "*", "--force", "a\nplain,b", "a\n", "bücher"]
    monkeypatch.setattr(names, "ask_running", lambda *_, **__: {"names": found})
    assert complete("bucket quota ") == ["bücher"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("user show s", ["shop:alice"]),
        ("user show shop :", ["alice"]),
        ("user delete shop : a", ["alice"]),
        ("server list --project s", ["shop"]),
        ("bucket quota p", ["photos"]),
        ("bucket quota --project admin p", []),
        ("server create web --flavor o", ["odd"]),
        ("server create web --zone ", ["z1"]),
        ("volume show ", ["disk"]),
        ("volume show --project admin ", []),
        ("volume show --data elsewhere ", []),
        ("volume create ", []),
        ("security-group delete w", ["web"]),
        ("daemon aud", ["auditor"]),
        ("device show ", ["z1d1"]),
    ],
)
def test_names_come_from_the_cluster(node, complete, line, expected):
    """Options earlier in the line choose the cluster and the project."""
    assert complete(line) == expected


def test_every_kind_is_answered(node):
    """Completion hides refusals, so a wrong entry in its tables would go unnoticed."""
    for kind in names.OF_PROXY:
        assert running.ask_running(node.data, None, running.PROXY, "names", 60, kind=kind), kind
    for one in names.OF_CONTROLLER.values():
        fields = {"project": "shop"} if one.by_project else {}
        assert one.key in running.ask_running(
            node.data, None, "controller", "request", 60, type=one.request, fields=fields
        )


def run_lightly(*words, **environment):
    command = [sys.executable, "-c", SHOW_MODULES, *words]
    done = subprocess.run(command, capture_output=True, text=True, check=True, env=os.environ | environment)
    assert not HEAVY & set(done.stderr.split())
    return done.stdout


@pytest.mark.parametrize(
    "line", ["server list", "server list --project shop", "user list", "volume list", "network list"]
)
def test_lists_load_no_large_library(node, line):
    """Each of these libraries takes longer to import than the command's work."""
    assert run_lightly(*line.split())


def test_completion_loads_no_large_library(node, complete):
    """Once the script was printed, even the commands with large imports complete without them."""
    assert "_RINGSTEAD_COMPLETE=bash_complete" in call(cli, ["completion", "bash"]).out
    for line, found in (("ring reb", "rebalance"), ("node jo", "join"), ("daemon lis", "list")):
        asked = {"_RINGSTEAD_COMPLETE": "bash_complete", "COMP_WORDS": f"ringstead {line}", "COMP_CWORD": "2"}
        assert run_lightly(**asked) == f"plain,{found}\n"


def test_user_list_is_the_same_without_a_proxy(node, monkeypatch):
    """The proxy shows a change at once, and the command reads the store itself if no proxy answers."""
    node.ringstead("user", "list")
    node.ringstead("user", "set", "admin:admin", "--email", "a@example.org")
    from_proxy = node.ringstead("user", "list", "--json").stdout
    assert json.loads(from_proxy)[0]["email"] == "a@example.org"
    monkeypatch.setattr(users, "PROXY", "proxy-9")
    assert node.ringstead("user", "list", "--json").stdout == from_proxy


def test_zones_are_listed_under_both_names(node):
    """`zone list` is the same command as `az list`."""
    assert node.ringstead("zone", "list").stdout == node.ringstead("az", "list").stdout


def test_notes_point_to_other_projects(node, monkeypatch):
    """An empty list names the projects that have something, and a user without a project is told of the consequence."""
    monkeypatch.setenv("RINGSTEAD_PROJECT", "admin")
    assert "project admin; other projects have entries: shop" in call(cli, ["volume", "list"]).error
    assert "entries: shop" in call(cli, ["volume", "list", "--project", "default"]).error
    assert call(cli, ["volume", "list", "--json"]).error == call(cli, ["server", "list"]).error == ""
    assert {"disk", "z1"} <= set(call(cli, ["volume", "list", "--project", ""]).out.split())
    assert "user add bob --project admin" in call(cli, ["user", "add", "bob"]).error
