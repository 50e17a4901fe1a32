"""Stacks in a cloud that runs in the test's own process.

async with stack_cloud(tmp_path) as stacks:  # model libvirt hosts; works on a mock clock
    await stacks.create("web", {"resources": {...}})

async with served_cloud(tmp_path) as cloud, running_stacks(cloud.service) as stacks:  # any other CloudService
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from ringstead.api.core.rights import may
from ringstead_common.cluster_keys import ClusterKeys
from scheduler.answers.stacks import StackResource, StackSummary
from scheduler.records import store
from scheduler.records.applications.stack_source import StackSource
from scheduler.records.applications.stacks import StackRecord
from scheduler.requests import stacks
from scheduler.requests.base import Request
from scheduler.service.service import Caller, CloudService
from tests.support.model_hosts import model_cloud, model_hosts

MEMBER = Caller("demo:alice", "demo")
API_URL = "https://api.test/orchestration"


def text_of(template: str | dict) -> str:
    """A map gets the newest version, unless it has one."""
    return template if isinstance(template, str) else json.dumps({"heat_template_version": "2021-04-16", **template})


def source_of(template: str | dict, parameters=None, files=None, environment=None) -> StackSource:
    """Files that are maps are templates."""
    texts = {name: text_of(each) for name, each in (files or {}).items()}
    environments = (json.dumps(environment),) if environment else ()
    return StackSource(text_of(template), files=texts, environments=environments, parameters=parameters or {})


def files_of(page: str) -> dict[str, str]:
    """The YAML blocks of a page of the manual that begin with a file's name."""
    text = (Path(__file__).parents[2] / page).read_text()
    return dict(re.findall(r"```yaml\n# (\S+)\n(.*?)```", text, re.DOTALL))


@dataclass
class Stacks:
    """The stacks of the caller's project. A change waits for its end and asserts `expect`; with None it does not wait."""

    service: CloudService
    nursery: trio.Nursery
    caller: Caller = MEMBER

    async def ask(self, request: Request[Any]) -> Any:
        """As the caller."""
        return await self.service.ask(self.caller, request)

    async def do(self, kind: type, name: str, *values: Any, expect: str | None = None, **fields: Any) -> Any:
        """Send a request of this class about a stack."""
        answer = await self.ask(kind(name, self.caller.project, *values, **fields))
        return await self.settled(answer.id if answer else name, expect) if expect else answer

    async def create(
        self, name, template, parameters=None, files=None, environment=None, expect="CREATE_COMPLETE", **fields
    ):
        """`fields` are those of CreateStack."""
        source = source_of(template, parameters, files, environment)
        return await self.do(stacks.CreateStack, name, source, expect=expect, api_url=API_URL, **fields)

    async def update(
        self, name, template, parameters=None, files=None, environment=None, expect="UPDATE_COMPLETE", **fields
    ):
        """`fields` are those of UpdateStack."""
        return await self.do(
            stacks.UpdateStack, name, source_of(template, parameters, files, environment), expect=expect, **fields
        )

    async def delete(self, name: str, expect: str | None = "DELETE_COMPLETE") -> StackSummary:
        """With all its resources."""
        return await self.do(stacks.DeleteStack, name, expect=expect)

    async def check(self, name: str, expect: str = "CHECK_COMPLETE") -> StackSummary:
        """For outside changes."""
        return await self.do(stacks.CheckStack, name, expect=expect)

    async def signal(self, name: str, path: str, body: dict | None = None) -> None:
        """It does not wait for what the signal starts."""
        await self.do(stacks.SignalStackResource, name, path, body or {})

    async def settled(self, name: str, expect: str = "") -> StackSummary:
        """Once it has no operation, and no signal's update is left."""
        stack_id, pause_s = (await self.do(stacks.FindStack, name)).id, 0.01
        while await self.service.tools.database.look_up(
            lambda c: store.count_of(c, StackRecord, id=stack_id, is_due=True)
        ):
            await trio.sleep(pause_s := min(pause_s * 1.25, 5))
        stack = await self.do(stacks.FindStack, stack_id)
        assert expect in ("", stack.state), f"{stack.state}: {stack.reason}"
        return stack

    async def resources(self, name: str) -> dict[str, StackResource]:
        """By path, with the nested ones."""
        return {each.path: each for each in await self.do(stacks.ListStackResources, name, nested_depth=99)}

    async def ids(self, name: str) -> dict[str, str]:
        """The physical ids by path."""
        return {path: each.physical_id for path, each in (await self.resources(name)).items()}

    async def attributes(self, name: str, path: str) -> dict[str, Any]:
        """As the cloud has them now."""
        return (await self.do(stacks.ShowStackResource, name, path)).attributes

    async def outputs(self, name: str) -> dict[str, Any]:
        """None of them has an error."""
        outputs = (await self.do(stacks.ShowStack, name)).outputs
        assert not any(each.error for each in outputs), outputs
        return {each.key: each.value for each in outputs}

    async def events(self, name: str, **fields: Any) -> list[str]:
        """As `RESOURCE STATE REASON`."""
        events = await self.do(stacks.ListStackEvents, name, **{"nested_depth": 99, **fields})
        return [f"{each.resource_name} {each.action}_{each.status} {each.reason}" for each in events]

    def start(self) -> None:
        """Run the engine."""
        self._scope, self._ended = scope, ended = trio.CancelScope(), trio.Event()

        async def run() -> None:
            with scope:
                await self.service.stacks.run()
            ended.set()

        self.nursery.start_soon(run)

    async def crash(self) -> None:
        """End the engine at once. `start` then runs one that remembers nothing."""
        self._scope.cancel()
        await self._ended.wait()
        del self.service.stacks


@asynccontextmanager
async def running_stacks(service: CloudService, caller: Caller = MEMBER) -> AsyncIterator[Stacks]:
    """Runs the engine of any service."""
    async with trio.open_nursery() as nursery:
        (running := Stacks(service, nursery, caller)).start()
        yield running
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def stack_cloud(
    folder: Path, host_count: int = 1, keys: bytes | ClusterKeys = bytes(32)
) -> AsyncIterator[Stacks]:
    """With networks and the real rights, but without servers."""
    with model_hosts(host_count) as hosts:
        async with model_cloud(hosts, folder, may, keys=keys) as cloud, running_stacks(cloud.service) as running:
            yield running
