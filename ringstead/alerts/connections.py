"""What mail and webhooks share: a thread for a blocking client, and telling which kind of TLS a port speaks."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Final, TypeVar

import trio

from proxy.reports.senders import TIMEOUT_S

T = TypeVar("T")
_NOT_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "UNKNOWN_PROTOCOL")
"""What the versions of OpenSSL say when a handshake is answered with plain text."""


async def in_own_thread(work: Callable[[], T]) -> T:
    """Run `work` outside trio's shared 40 threads, which slow receivers would take from the process's other work."""
    return await trio.to_thread.run_sync(work, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))


def met_plain_text(error: BaseException) -> bool:
    """Return whether a TLS handshake failed because the other side speaks no TLS.

    It reads the error's text, because libraries wrap OpenSSL's error and pass on only that.
    """
    return any(reason in str(error) for reason in _NOT_TLS)


async def begins_with_tls(host: str, port: int) -> bool:
    """Return whether the port answers a TLS handshake on a new connection. Nothing else is sent."""
    with trio.move_on_after(TIMEOUT_S):
        try:
            async with await trio.open_ssl_over_tcp_stream(host, port, https_compatible=True) as stream:
                await stream.do_handshake()
        except trio.BrokenResourceError as error:
            return isinstance(error.__cause__, ssl.SSLCertVerificationError)
        except OSError:
            return False
        return True
    return False
