"""Stacks with one bucket each, one after the other. The controllers are those of the area `stacks`."""

from __future__ import annotations

from contextvars import Context, ContextVar
from functools import cache, partial
from random import Random
from typing import Any
from unittest.mock import patch

import trio

from proxy.s3.settings import S3Settings
from proxy.store.listings.containers import Containers
from ringstead.services.controller.buckets import lifetime
from ringstead.services.controller.buckets.client import Apis
from ringstead.services.controller.buckets.service import StoreBuckets
from scheduler.errors import ErrorKind, ServiceError
from scheduler.leases.lease import STACK
from scheduler.records.applications.stacks import StackRecord
from scheduler.requests import stacks
from scheduler.requests.base import Request
from tests.sim.areas.stack_buckets.project import ACCOUNT, Name
from tests.sim.areas.stacks.cloud import Process, model_cloud
from tests.sim.cluster import CLUSTER_KEY, Proxy, SimCluster
from tests.sim.interruptions import interrupted
from tests.sim.web_clients import WebClients
from tests.sim.world import Violation
from tests.support.stacks import source_of

STACK_COUNT = 3
REST_S_MAX = 900.0
PLACES = {
    "put": (lifetime, "put", 30),
    "creation": (Containers, "create_container", 3),
    "mark": (lifetime, "_mark", 4),
    "delete": (lifetime, "delete", 25),
    "purge": (lifetime, "_delete_one", 6),
    "deletion": (Containers, "delete_container", 10),
}
"""The functions that a fault can strike, and within how many of their waits."""
_sender: ContextVar[tuple[Process, Name, trio.CancelScope] | None] = ContextVar("sender", default=None)


class BucketsWorkload(WebClients):
    """A controller borrows the store of any proxy for each request."""

    expected = (*WebClients.expected, ServiceError)
    timeout_s = 600.0

    def __init__(self, cluster: SimCluster, random: Random) -> None:
        super().__init__(cluster, clients=0, pause_s=0)
        self._random, self._ended = random, trio.Event()
        self._names: dict[str, Name] = {}
        self._struck: str | None = None
        self._request_count = 0
        self._service = cache(_service)

    def _actions(self) -> list:
        return []

    async def prepare(self) -> None:
        await super().prepare()
        await self.first_proxy.call(lambda store: store.create_container(ACCOUNT, b"first", {}))

    async def last_for(self, busy_s: float) -> None:
        await self._ended.wait()

    async def run(self) -> None:
        for place, (owner, name, _) in PLACES.items():
            self._cluster.patches.enter_context(patch.object(owner, name, self._exposed(place, getattr(owner, name))))
        async with model_cloud(self._world, self._ask_store) as self._cloud:
            for number in range(STACK_COUNT):
                await self._live(f"stack{number}")
            while self._request_count:
                await trio.sleep(1)
            self._rows = [row[0] for row in self._cloud.sql.execute("SELECT id FROM stack_resources")]
        self._ended.set()

    async def check_healed(self) -> None:
        for name in self._names.values():
            await self.first_proxy.call(partial(name.check, self._rows))
            self._world.counts[
                f"a name is {'unknown' if name.is_unknown else 'foreign' if name.is_foreign else 'checked'}"
            ] += 1

    def _draw(self, choice: str, *values: Any) -> Any:
        return self._world.choice(choice, self._random.choice(values))

    # ---------------------------------------------------------------------------------------------------------- users

    async def _live(self, stack: str) -> None:
        first, second = names = Name(f"{stack}-a"), Name(f"{stack}-b")
        self._names |= {each.text: each for each in names}
        purges, versioning = self._draw("purges", True, True, True, False), self._draw("versioning", False, False, True)
        self._object_count = self._draw("object_count", 0, 1, 2, 2)
        self._struck = self._draw("struck", *PLACES)
        self._fault = self._draw("fault", "crash", "crash", "failover", "stall", "pause", "pause")
        self._meanwhile = self._draw("meanwhile", None, "write", "delete", "replace", "replace")

        def source(name: Name, **more: object) -> Any:
            properties = {"name": name.text, "purge_on_delete": purges, "versioning": versioning, **more}
            return source_of({"resources": {"b": {"type": "Ringstead::Bucket", "properties": properties}}})

        async def operate(request: Request[Any], *, agrees: bool = False) -> StackRecord | None:
            await self._outside(self._random.choice(names), self._draw("before", *[None] * 4, "replace", "delete"))
            for each in names if agrees and purges else ():
                each.consent()
            record = await self._operate(request)
            for each in names:
                each.has_consent = False
                await self._outside(each, "write")
            return record

        await operate(stacks.CreateStack(stack, "demo", source(first), rolls_back=False))
        agrees = self._random.random() < 0.5
        wanted = source(self._random.choice(names), tags={"a": "b"})
        update = stacks.UpdateStack(
            stack, "demo", wanted, converge=True, destroy_data=("b",) * agrees, rolls_back=agrees
        )
        await operate(update, agrees=agrees)
        left = await operate(stacks.DeleteStack(stack, "demo"), agrees=True)
        if left and (purges or not (first.is_touched or second.is_touched)):
            raise Violation(f"{stack} is not deleted: {left.reason}")

    async def _operate(self, request: Request[Any]) -> StackRecord | None:
        with trio.move_on_after(REST_S_MAX):
            while getattr(await self._cloud.ask(request), "kind", None) is ErrorKind.UNAVAILABLE:
                await trio.sleep(3)
            while self._cloud.sql.execute("SELECT 1 FROM stacks WHERE is_due").fetchall():
                await trio.sleep(0.5)
            return next((each for each in self._cloud.database.records(StackRecord) if each.name == request.name), None)
        raise Violation(f"{request.action} does not end")

    async def _outside(self, name: Name, action: str | None) -> None:
        if action:
            async with name.turn:
                work = partial(getattr(name, action), self._object_count)
                if await self.ask(f"outside-{action} {name.text}", await self._proxy(), work):
                    name.is_unknown = name.is_touched = True

    async def _proxy(self) -> Proxy:
        while not (proxies := self._cluster.proxies):
            await trio.sleep(1)
        return proxies[self._random.choice(sorted(proxies))]

    # ---------------------------------------------------------------------------------------------------- controllers

    async def _ask_store(self, process: Process, request: Request[Any], *rest: Any) -> Any:
        proxy, scope = await self._proxy(), trio.CancelScope()

        async def serve(_: object) -> Any:
            _sender.set((process, self._names[request.name], scope))
            with scope:
                return await self._service(process, proxy)(request, *rest)

        self._request_count += 1
        try:
            outcome = await self.ask(f"{type(request).__name__} {request.name} by {process.name}", proxy, serve)
        finally:
            self._request_count -= 1
            scope.cancel()
        if isinstance(outcome, Exception):
            raise outcome if isinstance(outcome, ServiceError) else ServiceError(ErrorKind.UNAVAILABLE, repr(outcome))
        return outcome

    def _exposed(self, place: str, function: Any) -> Any:
        async def call(*arguments: Any, **options: Any) -> Any:
            work = function(*arguments, **options)
            if (sender := _sender.get()) is None:
                return await work
            process, name, _ = sender
            if function.__qualname__.startswith("Containers.") and arguments[1:3] != name.place:
                return await work
            if place == self._struck and self._cluster.faulty:
                step = self._world.choice("step", self._random.randint(1, PLACES[place][2]))
                work = interrupted(work, step, partial(self._strike, *sender))
            name.open_creations += place == "creation"
            answer = await work
            name.open_creations -= place == "creation" and process is self._cloud.active
            return answer

        return call

    async def _strike(self, process: Process, name: Name, request: trio.CancelScope) -> None:
        """A pause holds one request up. A stall outlasts the lease, and often the stack."""
        if self._struck is None or process is not self._cloud.active:
            return
        self._world.note(f"     {process.name}: {self._fault} in {self._struck}")
        self._world.counts[f"fault: a controller's {self._fault}"] += 1
        name.may_be_marked_late |= self._fault == "stall" and self._struck in ("put", "mark")
        self._struck, cloud, wait_s = None, self._cloud, 0.0
        Context().run(cloud.nursery.start_soon, self._outside, name, self._meanwhile)
        if self._fault == "pause":
            wait_s = self._draw("pause_s", 0.01, 2.0, 2.0, 7.0)
        elif self._fault == "stall":
            wait_s = STACK.length_s + self._random.uniform(0, 12)
            process.stalled_until_s = trio.current_time() + wait_s
            process.scope.deadline = process.stalled_until_s + 3
        else:
            request.cancel()
            process.scope.cancel()
        if self._fault != "pause":
            Context().run(cloud.start, process.name if self._fault == "crash" else "")
        with trio.CancelScope(shield=True):
            await trio.sleep(wait_s)


def _service(_: Process, proxy: Proxy) -> StoreBuckets:
    store = proxy.store
    store.create_container = store.containers.create_container  # it was bound before PLACES were patched
    service = StoreBuckets(store, CLUSTER_KEY, None, None)
    service.apis = Apis(store, CLUSTER_KEY, S3Settings(), str, lambda _: None)
    return service
