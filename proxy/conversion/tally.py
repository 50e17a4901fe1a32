"""What the converter's two kinds of work share: counting their outcomes, and the check under each lock."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.entry import CorruptEntry
from proxy.store.model import StoreError, Unavailable
from proxy.store.store import ObjectStore
from proxy.store.writes.transitions import Converted


@dataclass
class Tally:
    """The outcomes of one turn of work."""

    note: Callable[[int], None] = lambda _: None
    """Is told the copied bytes of each converted object."""
    converted: int = 0
    copied_bytes: int = 0
    failed: int = 0
    problem: str = ""
    """Why the last failed object failed."""

    def add(self, done: Converted) -> None:
        """Count a conversion, if it changed anything."""
        if done.changed:
            self.converted += 1
            self.copied_bytes += done.copied_bytes
            self.note(done.copied_bytes)

    @contextmanager
    def attempt(self, name: bytes = b"") -> Iterator[None]:
        """Count an error of the store in this block, instead of raising it."""
        try:
            yield
        except (StoreError, CorruptEntry) as error:
            self.failed += 1
            reason = str(error).removesuffix("; retry")
            self.problem = f"{name.decode('utf-8', 'replace')}: {reason}" if name else reason


async def confirm_policy(store: ObjectStore, bucket: ContainerSettings) -> None:
    """Raise Unavailable if the bucket has been given another policy. A stalled converter must not undo a later one."""
    place = bucket.account, bucket.container
    now = store.cached_settings(*place) or await store.settings(*place)
    if now.storage_policy != bucket.storage_policy:
        raise Unavailable("the bucket's storage policy has changed; retry")
