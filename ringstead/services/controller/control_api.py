"""The controller's control socket: requests of the cloud service in, answers as JSON out.

Translation only. What an operation checks and does is in `scheduler.service`. The operation `request` takes any request
class (`wire.py`). It answers with the JSON that `--json` prints (`answers.py`), or, if the message says `typed`, with the
service's own answer. The other operations are the messages of earlier releases (`old_messages/`).

A request that creates a server or volume has the `id` that it is to get: a client whose controller died while it answered
asks again, and gets the same one.

A failure comes back as `error`, a sentence, with `code` 2 where the request makes no sense and 1 where it cannot be done
now. `unknown` marks a request or field that this release lacks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from old_imports import renamed_in
from ringstead.processes.control import Answer, Operation
from ringstead.services.controller import answers, wire
from ringstead.services.controller.old_messages.reading import Message, Reader
from ringstead.services.controller.old_messages.table import READERS
from scheduler.errors import ErrorKind
from scheduler.requests.base import Resource
from scheduler.requests.guests import CreateConsoleToken
from scheduler.service.errors import explain
from scheduler.service.service import Caller, CloudService

OPERATOR: Final = Caller("operator", admin=True)
"""Whoever can connect to the socket: only the user that the cluster runs as."""

__getattr__ = renamed_in(__name__)


def may(caller: Caller, action: str, resource: Resource) -> bool:
    """Return whether a caller may do something. Only operators reach this socket, and they may do everything."""
    return caller.admin


def control_operations(cloud: CloudService) -> dict[str, Operation]:
    """Return the socket's operations by name. Their console tokens come without URLs."""
    return _operations(cloud, answers.WRITERS)


def console_operations(cloud: CloudService, local_url: str, public_url: str) -> dict[str, Operation]:
    """Return `control_operations` with console tokens as URLs of the endpoint: one for this machine, one for browsers."""
    token = partial(answers.console_token, local_url, public_url)
    return _operations(cloud, {**answers.WRITERS, CreateConsoleToken: token})


def _operations(cloud: CloudService, writers: answers.Writers) -> dict[str, Operation]:
    async def serve(read: Reader, message: Message) -> Answer:
        request = read(message)
        answer = await cloud.ask(OPERATOR, request)
        write = None if message.get("typed") else writers.get(type(request))
        return {"answer": wire.encode_answer(request, answer)} if write is None else write(answer)

    readers = {**READERS, wire.OPERATION: wire.decode_request}
    return {name: explained(partial(serve, read)) for name, read in readers.items()}


def explained(operation: Callable[[Message], Awaitable[Answer]]) -> Operation:
    """Wrap an operation so that it returns its foreseen failures as answers, with `error` and `code`."""

    async def answer(message: Message) -> Answer:
        try:
            return await operation(message)
        except wire.UnknownToController as error:
            return {"error": str(error), "code": 1, "unknown": True}
        except wire.BadMessage as error:
            return {"error": str(error), "code": 2}
        except Exception as error:
            known = explain(error)
            if known is None:
                raise
            return {"error": str(known), "code": 2 if known.kind in (ErrorKind.INVALID, ErrorKind.NOT_FOUND) else 1}

    return answer
