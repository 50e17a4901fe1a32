"""Members of 0.1.0's Expirer and Reaper, and of the protocols that they work through.

A program may implement those protocols with the old names. The daemons then get its object through an adapter.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import wraps
from typing import Any

from old_imports.members import extension
from replicator.daemons.expirer import Expirer, Queue
from replicator.daemons.reaper import DeletedAccounts, Reaper

Take = Callable[[], Awaitable[None]]


@extension
class _Expirer(Expirer):
    def pause(self) -> None:
        """Delete nothing more until `resume`."""
        self.pace.pause()

    def resume(self) -> None:
        """Go on."""
        self.pace.resume()


@extension
class _Reaper(Reaper):
    def pause(self) -> None:
        """Remove nothing more until `resume`."""
        self.pace.pause()

    def resume(self) -> None:
        """Go on."""
        self.pace.resume()


@extension
class _Queue(Queue):
    async def clear_leavings(self, take: Take) -> int:
        """See `clear_leftovers`."""
        return await self.clear_leftovers(take)


@extension
class _Graves(DeletedAccounts):
    async def graves(self) -> Sequence[Any] | None:
        """See `pending`."""
        return await self.pending()

    async def reap(self, grave: Any, take: Take, note: Callable[[int, int], None]) -> bool:
        """See `remove`."""
        return await self.remove(grave, take, note)


class _Adapter:
    """An object with old names, under the new ones."""

    def __init__(self, target: object, old_names: Mapping[str, str]) -> None:
        self._target = target
        self._old_names = old_names

    def __getattr__(self, name: str) -> Any:
        return getattr(self._target, self._old_names.get(name, name))


def _adapt(daemon: Any, attribute: str, protocol: type, **old_names: str) -> None:
    """Let a daemon's constructor take an object that implements only the old names of a protocol."""
    construct = daemon.__init__

    @wraps(construct)
    def adapting(self: object, *arguments: object, **keywords: object) -> None:
        construct(self, *arguments, **keywords)
        target = getattr(self, attribute)
        lacking = {
            new: old
            for new, old in old_names.items()
            if not hasattr(target, new) or getattr(type(target), new, None) is getattr(protocol, new)
        }
        if lacking:
            setattr(self, attribute, _Adapter(target, lacking))

    daemon.__init__ = adapting


_adapt(Expirer, "_queue", Queue, clear_leftovers="clear_leavings")
_adapt(Reaper, "_deleted_accounts", DeletedAccounts, pending="graves", remove="reap")
