"""`ringstead stack`, against a controller in this process and simulated pools."""

from __future__ import annotations

import json
import re
import shlex
from pathlib import Path

import pytest
import trio
from click.testing import CliRunner

from ringstead.commands.cloud.client import Controller
from ringstead.commands.cloud.stack.files import read_source
from ringstead.commands.cloud.stack.stacks import stack
from ringstead.errors import UsageError
from ringstead.processes.control import serve_control
from ringstead.services.controller.control_api import control_operations
from scheduler.requests.images import CreateFlavor
from scheduler.requests.projects import SetQuota
from scheduler.requests.servers import DeleteGroup
from tests.scheduler.served import IMAGE, served_cloud
from tests.support.command_line import call
from tests.support.stacks import running_stacks, text_of

MANUAL = (Path(__file__).parents[4] / "docs/how-to/stacks.md").read_text()
SHOP, PLAN = re.findall(r"```\w+\n(.*?)```", MANUAL, re.DOTALL)


@pytest.fixture
async def cloud(memory_path, monkeypatch):
    """With the manual's template in the working directory."""
    monkeypatch.setattr(Controller, "_find", lambda _: memory_path / "control")
    monkeypatch.setattr("ringstead.commands.cloud.stack.following.POLL_S", 0.02)
    monkeypatch.setenv("RINGSTEAD_PROJECT", "demo")
    monkeypatch.chdir(memory_path)
    write("shop.yaml", SHOP)
    async with served_cloud(memory_path) as served, running_stacks(served.service) as stacks:
        await stacks.nursery.start(serve_control, memory_path / "control", control_operations(served.service))
        await served.ask(CreateFlavor("tiny", 256, 1, 8 << 20))
        await served.add_image("demo", IMAGE)
        yield served


def write(name, template):
    """Save a template."""
    Path(name).write_text(text_of(template))


async def run(words, code=0):
    """All that the command has printed."""
    answer = await trio.to_thread.run_sync(call, stack, shlex.split(words))
    assert answer.code == code, answer
    return answer.out + answer.error


@pytest.mark.slow
async def test_a_plan_prints_all_mistakes_and_its_warnings(cloud):
    """Each on a line of its own."""
    write("a.yaml", {"resources": {"a": {"type": "AWS::S3::Bucket"}, "b": {"type": "OS::Heat::Valeu"}}})
    result = await trio.to_thread.run_sync(CliRunner().invoke, stack, ["plan", "a", "a.yaml"])
    first, second = result.stderr.splitlines()
    assert first.endswith("use Ringstead::Bucket")
    assert second.endswith("did you mean OS::Heat::Value?")
    assert "correct the mistakes above" in await run("apply a a.yaml --yes", 2)
    write("a.yaml", {"outputs": {"o": {"value": {"get_resource": "gone"}}}})
    printed = await run("apply a a.yaml --yes")
    assert "Warning: a.yaml: outputs.o.value: unknown resource gone" in printed
    assert re.search("o +error: unknown resource gone", printed)


@pytest.mark.slow
async def test_the_manuals_stack_is_created_changed_and_deleted(cloud):
    """Nothing happens without approval, and its volume goes only with consent that names it."""
    assert "--yes approves" in await run("apply shop shop.yaml", 1)
    assert json.loads(await run("list --json")) == []
    printed = await run("apply shop shop.yaml --yes")
    assert all(each in printed for each in ("3 to create", "attachment: created", "server  shop-web-"))
    assert re.search(r"data +OS::Cinder::Volume +created", await run("show shop"))
    assert re.search(r"\(stack\) +created\s*$", await run("events shop"))
    assert await run("plan shop shop.yaml") == "No resource changes.\n"
    assert await run("plan shop shop.yaml --parameter size=2") == PLAN
    assert "root disk are lost" in await run("plan shop shop.yaml -p image=debian")
    write("shop.yaml", SHOP.replace("data:", "store:").replace(": data}", ": store}"))
    assert "add --destroy-data data" in await run("apply shop shop.yaml --yes", 1)
    assert "data: deleted" in await run("apply shop shop.yaml --yes --destroy-data data")
    assert "DESTROYS volume" in await run("delete shop", 1)
    assert "stack shop: deleted" in await run("delete shop --yes")


@pytest.mark.slow
async def test_mistakes_and_shortages_stop_before_any_change(cloud):
    """A mistake has its file, line and remedy."""
    await cloud.ask(SetQuota("demo", volumes=0))
    assert re.search(r"Problem: .*volumes", await run("apply shop shop.yaml --yes", 1))
    write("shop.yaml", SHOP.replace("flavor", "flavour"))
    assert re.match(r"shop.yaml:9: .*did you mean flavor", await run("apply shop shop.yaml --yes", 2))
    assert json.loads(await run("list --json")) == []


@pytest.mark.slow
async def test_failures_and_outside_changes_exit_with_1(cloud):
    """A rollback names its cause, and the next apply repairs what a check has found."""
    group = {"type": "OS::Nova::ServerGroup", "properties": {"name": "apart"}}
    write("a.yaml", {"resources": {"group": group}})
    write("b.yaml", {"resources": {"bad": {"type": "OS::Heat::TestResource", "properties": {"fail": True}}}})
    await run("apply a a.yaml --yes")
    assert re.search(r"stack a: rolled back: .*bad", await run("apply a b.yaml --yes", 1))
    assert "unchanged" in await run("check a")
    await cloud.ask(DeleteGroup("apart", "demo"))
    assert "no longer exists" in await run("plan a a.yaml --converge")
    assert "no longer exists" in await run("check a", 1)
    assert "1 to replace" in await run("apply a a.yaml --yes")
    await run("check a")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_are_read_beside_those_that_name_them(tmp_path, encoding):
    """Files saved on Windows give the same source. A URL is refused with its line."""
    texts = {
        "top.yaml": "resources:\n  a: {type: lib/a.yaml}\n",
        "lib/a.yaml": "outputs:\n  o: {value: {get_file: boot.sh}}\n",
        "lib/boot.sh": "#!/bin/sh\necho é\n",
        "lib/env.yaml": "resource_registry:\n  My::Top: ../top.yaml\n",
    }
    (tmp_path / "lib").mkdir()
    for name, text in texts.items():
        (tmp_path / name).write_text(text, encoding, newline="\r\n")
    source = read_source(tmp_path / "top.yaml", [tmp_path / "lib/env.yaml"], ["a=b=c"])
    assert (source.files, source.environments, source.parameters) == (texts, ("lib/env.yaml",), {"a": "b=c"})
    (tmp_path / "lib/a.yaml").write_text(texts["lib/a.yaml"].replace("boot.sh", "'https://example.org/x'"))
    with pytest.raises(UsageError, match=r"lib/a\.yaml:2: a stack fetches no URL"):
        read_source(tmp_path / "top.yaml", [], [])
