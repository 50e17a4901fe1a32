"""Visits the nodes of a dependency graph in parallel, each as soon as those before it have succeeded."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import partial
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

import trio

from scheduler.stacks.engine.run import Run
from scheduler.stacks.hot.limits import NODE_BYTES
from scheduler.stacks.hot.pacing import pace, paced
from scheduler.stacks.resource_type import ResourceFailed

Graph = Mapping[str, Collection[str]]
"""For each key, the keys that come before it. Those that the graph lacks are ignored."""


async def walk(graph: Graph, visit: Callable[[str], Awaitable[None]], run: Run, *, grace_s: float = math.inf) -> None:
    """Call `visit` for each key, in parallel, as soon as the keys before it have succeeded.

    Raises the first ResourceFailed, once all has ended that does not depend on it.
    With `grace_s`, nothing starts after a failure, and the running visits are cancelled after that time.
    After a cancel nothing starts either, but the running visits take their time.
    The walks of one run take turns to start a visit, so that thousands of them don't stall the event loop.
    """
    sorter = await run.compute(partial(_sorter, graph))
    running = 0
    failures: list[ResourceFailed] = []
    send, ended = trio.open_memory_channel[None](math.inf)

    async def visit_one(key: str) -> None:
        try:
            run.stop_if_cancelled()
            await visit(key)
            sorter.done(key)
        except ResourceFailed as failure:
            if not failures and not run.cancelled.is_set():
                nursery.cancel_scope.deadline = trio.current_time() + grace_s
            failures.append(failure)
        send.send_nowait(None)

    async with trio.open_nursery() as nursery:
        while True:
            is_stopping = failures and grace_s < math.inf
            ready = () if is_stopping else sorter.get_ready()
            for key in ready:
                async with run.start_lock:
                    nursery.start_soon(visit_one, key)
                running += 1
            if not running:
                break
            await ended.receive()
            running -= 1
    if failures:
        raise failures[0]


def reversed_graph(graph: Graph) -> Graph:
    """Return the graph with every edge turned around, as deletions need it."""
    turned: dict[str, list[str]] = {key: [] for key in graph}
    for key, earlier in paced(graph.items()):
        for each in earlier:
            turned.get(each, []).append(key)
    return turned


def merged_graph(firm: Graph, weak: Graph) -> Graph:
    """Return a graph without cycles that has the keys of `firm` and the edges of both.

    Edges that several templates have left may form a cycle. It loses one edge, a weak one if it has any.
    """
    edges = {key: sorted({*earlier, *weak.get(key, ())}) for key, earlier in paced(firm.items())}
    while True:
        try:
            _sorter(edges)
            return edges
        except CycleError as error:
            before, key = min(pairwise(error.args[1]), key=lambda edge: edge[0] in firm[edge[1]])
            edges[key].remove(before)


def _sorter(graph: Graph) -> TopologicalSorter[str]:
    """Return a prepared sorter for the graph, without the edges from unknown keys. Raises CycleError."""
    edge_count = sum(map(len, graph.values()))
    pace(edge_count * NODE_BYTES)
    known = {}
    for key, earlier in paced(graph.items()):
        known[key] = sorted(each for each in earlier if each in graph)
    sorter = TopologicalSorter(known)
    sorter.prepare()
    return sorter
