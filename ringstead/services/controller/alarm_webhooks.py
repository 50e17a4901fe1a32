"""Posts an alarm's message to a project's URL.

Invariants:
- The connection goes to the very address that the operator's list admits, through no proxy, and follows no redirect.
- The project learns the answer's status, and nothing of its content.
"""

from __future__ import annotations

import json
import socket
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Final
from urllib.parse import urlsplit

import trio

from ringstead_common.tls import strict_client_context
from scheduler.images.allow_list import AllowList
from scheduler.images.download import Connected, ListedOnly
from scheduler.images.formats import BadImage
from scheduler.records.applications.alarms import AlarmMessageRecord

TIMEOUT_S: Final = 10.0
_PORTS: Final = {"http": 80, "https": 443}


async def post(url: str, message: AlarmMessageRecord, allowed: AllowList) -> str:
    """Post the message to the URL, and return why the receiver has not confirmed it, or an empty string.

    Cancelling ends the connection.
    """
    with ExitStack() as cleanup:
        is_over = trio.Event()
        cleanup.callback(is_over.set)

        def connected(made: socket.socket) -> None:
            cleanup.callback(_shut_down, made.dup())  # TLS takes the original away
            if is_over.is_set():
                cleanup.close()

        return await trio.to_thread.run_sync(_post, url, message, allowed, connected, abandon_on_cancel=True)


def _shut_down(connection: socket.socket) -> None:
    """Close a duplicate of a socket, and end the connection for the thread that waits on the original."""
    with connection, suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _post(url: str, message: AlarmMessageRecord, allowed: AllowList, connected: Connected) -> str:
    """Do the blocking work of `post`. `connected` gets the socket as soon as it is connected."""
    from proxy.reports.webhooks import FAILURES, Webhook

    parts = urlsplit(url)
    not_admitted = f"{parts.netloc} has no address that alarm_webhook_allow admits"
    if not allowed.admits_url(url):
        return not_admitted
    place = (str(parts.hostname), _PORTS[parts.scheme] if parts.port is None else parts.port)
    connect = partial(ListedOnly(allowed, connected).connect, place, TIMEOUT_S)
    tls = strict_client_context() if parts.scheme == "https" else None
    headers = {"connection": "close", "x-openstack-request-id": f"req-{message.id}"}
    try:
        with closing(Webhook(url, tls, TIMEOUT_S, connect)) as webhook:
            answer = webhook.send(json.dumps(message.body).encode(), more_headers=headers, answer_bytes_max=0)
    except BadImage:
        return not_admitted
    except (*FAILURES, ValueError) as error:
        return _failure_text(error)
    return "" if answer.is_success else f"the webhook answered {answer.status}"


def _failure_text(error: BaseException) -> str:
    """Return why no answer came. It quotes only errors of the socket and of TLS: others may hold the receiver's bytes."""
    cause: BaseException | None = error
    while cause is not None:
        if isinstance(cause, OSError):
            return f"the webhook can't be reached: {cause}"
        cause = cause.__cause__ or cause.__context__
    return "the webhook's host name or its answer is malformed"
