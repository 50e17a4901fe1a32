"""The files of images over HTTP, streamed both ways: for the Image API and the console."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from ringstead.api.core.call import BODY_S_MAX, json_response
from ringstead.api.core.errors import ApiError, error_body
from scheduler.drivers.hypervisor import ImageSource, TryAgain

FILE_TYPE: Final = "application/octet-stream"


async def uploaded_pieces(request: Request, announced_bytes: int) -> AsyncIterator[bytes]:
    """The body as it arrives. ApiError if it stalls, or its size is not the announced one (0: any)."""
    stream, size_bytes = request.stream(), 0
    while True:
        try:
            with trio.fail_after(BODY_S_MAX):
                piece = await anext(stream, None)
        except trio.TooSlowError:
            raise ApiError(408, f"the upload stalled for {BODY_S_MAX:.0f} s; send the file again") from None
        if piece is None:
            break
        size_bytes += len(piece)
        yield piece
    if announced_bytes not in (0, size_bytes):
        raise ApiError(400, f"{size_bytes} bytes arrived, but {announced_bytes} were announced; send the file again")


class Download(Response):
    """Opens the object before it sends the status, and closes it in the same task however the transfer ends."""

    def __init__(self, source: ImageSource, headers: dict[str, str], status: int = 200) -> None:
        super().__init__(status_code=status, headers=headers, media_type=FILE_TYPE)
        self._source = source

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with AsyncExitStack() as stack:
            answer: Response
            try:
                pieces = await stack.enter_async_context(self._source.open())
                answer = StreamingResponse(pieces, self.status_code, self.headers)
            except TryAgain as error:
                answer = json_response(error_body(ApiError(503, str(error))), 503)
            await answer(scope, receive, send)
