"""Images that this process is fetching from a URL. They go on when the page is closed, and end with the process.

Invariants:
- Only administrators start one: it reaches whatever this machine reaches.
- There is no image until the file has matched its checksum.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

import trio

from ringstead.api.console.frame.site import explained
from ringstead.api.console.frame.view import Refused
from ringstead.api.core.backend import Backend
from scheduler.images.download import Checksum, download, public_part
from scheduler.images.formats import BadImage
from scheduler.images.scratch import scratch_folder

DOWNLOADS_MAX: Final = 8
_PIECE_BYTES: Final = 1 << 20
Store: TypeAlias = Callable[[AsyncIterator[bytes], int], Awaitable[object]]
Expected: TypeAlias = Checksum | Callable[[Path], Checksum]
"""A checksum, or a blocking function that downloads it into a folder."""


@dataclass
class ImageDownload:
    """A download that runs, or has failed with `error`. `source` is the URL without its query."""

    name: str
    source: str
    step: str = "connecting"
    share: float = 0.0
    error: str = ""
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class ImageDownloads:
    """`listed` has them by the image's name."""

    def __init__(self, backend: Backend) -> None:
        self._nursery = backend.cluster.background
        self.listed: dict[str, ImageDownload] = {}

    def start(self, name: str, url: str, checksum: Expected, store: Store) -> None:
        """Begin one; it replaces a failed one of that name. Raises Refused."""
        if name in self.listed and not self.listed[name].error:
            raise Refused(f"{name} is being downloaded already.", 409, field="new_name")
        if len(self.listed.keys() | {name}) > DOWNLOADS_MAX:
            raise Refused(f"{DOWNLOADS_MAX} downloads are listed. Wait, or discard one.", 409)
        assert self._nursery is not None
        self.listed[name] = ImageDownload(name, public_part(url))
        self._nursery.start_soon(self._run, self.listed[name], url, checksum, store)

    def discard(self, name: str) -> None:
        """End and forget one. Raises Refused."""
        if name not in self.listed:
            raise Refused("This download has already ended.", 404)
        self.listed.pop(name).scope.cancel()

    async def _run(self, job: ImageDownload, url: str, checksum: Expected, store: Store) -> None:
        def progress(step: str, share: float) -> None:
            trio.from_thread.check_cancelled()
            job.step = step
            job.share = share

        def fetch(path: Path) -> int:
            expected = checksum if isinstance(checksum, Checksum) else checksum(path.parent)
            download(url, path, partial(progress, "downloading"))
            expected.verify(path, partial(progress, "verifying"))
            progress("storing", 1.0)
            return path.stat().st_size

        try:
            with job.scope, scratch_folder() as folder:
                path = Path(folder, "download")
                size_bytes = await trio.to_thread.run_sync(fetch, path, abandon_on_cancel=True)
                async with await trio.open_file(path, "rb") as file:
                    await store(_pieces(file.read), size_bytes)
                if self.listed.get(job.name) is job:
                    del self.listed[job.name]
        except Exception as error:  # it would end the service's other background work
            job.error = str(error if isinstance(error, BadImage | OSError) else explained(error))


async def _pieces(read: Callable[[int], Awaitable[bytes]]) -> AsyncIterator[bytes]:
    while piece := await read(_PIECE_BYTES):
        yield piece
