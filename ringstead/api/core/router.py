"""Starlette's router with an index.

Problem: Starlette tries the regular expression of one route after the other, and an API has hundreds.

Idea: a tree of the paths' segments yields the few routes that can match. These are tried in their order, by Starlette's
own code. A request that none of them takes goes through the whole list, for its 404 or 405.

Invariant: a request reaches the same route as without the index.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from starlette.routing import BaseRoute, Match, Mount, Router
from starlette.types import Receive, Scope, Send

_PARAMETER: Final = "/"
"""Stands for a segment with a parameter. No real segment has this name."""


@dataclass(slots=True)
class _Node:
    children: dict[str, _Node] = field(default_factory=dict)
    ending: list[int] = field(default_factory=list)
    """The positions of the routes whose paths end here."""
    open_ended: list[int] = field(default_factory=list)
    """The positions of the routes that take any number of further segments."""


class IndexedRouter(Router):
    """A router for routes that are all known at the start. It does not redirect to add or remove a slash."""

    def __init__(self, routes: Sequence[BaseRoute]) -> None:
        super().__init__(routes, redirect_slashes=False)
        self._root = _Node()
        for position, route in enumerate(routes):
            self._place_of(route).append(position)

    def _place_of(self, route: BaseRoute) -> list[int]:
        node = self._root
        for segment in getattr(route, "path", "{any:path}").split("/"):
            if ":path}" in segment:
                return node.open_ended
            node = node.children.setdefault(_PARAMETER if "{" in segment else segment, _Node())
        return node.open_ended if isinstance(route, Mount) else node.ending

    def candidates(self, path: str) -> list[BaseRoute]:
        """All routes that match the path, in their order, and perhaps a few others."""
        nodes, positions = [self._root], []
        for segment in path.split("/"):
            parents, nodes = nodes, []
            for parent in parents:
                positions += parent.open_ended
                if child := parent.children.get(segment):
                    nodes.append(child)
                if child := parent.children.get(_PARAMETER):
                    nodes.append(child)
            if not nodes:
                break
        for node in nodes:
            positions += node.ending
        return [self.routes[position] for position in sorted(positions)]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        for route in self.candidates(scope.get("path", "").removeprefix(scope.get("root_path", ""))):
            match, found = route.matches(scope)
            if match is Match.FULL:
                scope.update(found)
                await route.handle(scope, receive, send)
                return
        await super().__call__(scope, receive, send)
