"""Posts an alarm's message to a project's URL.

Invariants:
- The connection goes to the very address that the operator's list admits, through no proxy, and follows no redirect.
- The project learns the answer's status, and nothing of its content.
"""

from __future__ import annotations

import http.client
import json
import socket
import urllib.request
from contextlib import ExitStack, suppress
from typing import Final

import trio

from scheduler.images.allow_list import AllowList
from scheduler.images.download import Connected, ListedOnly
from scheduler.images.formats import BadImage
from scheduler.records.applications.alarms import AlarmMessageRecord

TIMEOUT_S: Final = 10.0


async def post(url: str, message: AlarmMessageRecord, allowed: AllowList) -> str:
    """Returns why the receiver has not confirmed it, or an empty string. Cancelling ends the connection."""
    headers = {
        "Content-Type": "application/json",
        "User-Agent": "Ringstead",
        "X-OpenStack-Request-Id": f"req-{message.id}",
    }
    request = urllib.request.Request(url, json.dumps(message.body).encode(), headers)
    with ExitStack() as cleanup:
        is_over = trio.Event()
        cleanup.callback(is_over.set)

        def connected(made: socket.socket) -> None:
            cleanup.callback(_shut_down, made.dup())  # TLS takes the original away
            if is_over.is_set():
                cleanup.close()

        return await trio.to_thread.run_sync(_post, request, allowed, connected, abandon_on_cancel=True)


def _shut_down(connection: socket.socket) -> None:
    with connection, suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _post(request: urllib.request.Request, allowed: AllowList, connected: Connected) -> str:
    opener = urllib.request.OpenerDirector()
    opener.add_handler(ListedOnly(allowed, connected))
    try:
        with opener.open(request, timeout=TIMEOUT_S) as answer:
            return "" if 200 <= answer.status < 300 else f"the webhook answered {answer.status}"
    except BadImage:
        return f"{request.host} has no address that alarm_webhook_allow admits"
    except OSError as error:
        return f"the webhook can't be reached: {getattr(error, 'reason', error)}"
    except (http.client.HTTPException, ValueError):
        return "the webhook's host name or its answer is malformed"
