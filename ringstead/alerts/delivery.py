"""Hands a message to a mail server or a webhook. Their clients are loaded when needed: most nodes never send."""

from __future__ import annotations

from typing import Final

import trio

from proxy.reports.senders import TIMEOUT_S
from proxy.store.encryption.sealing import SecretUnreadable
from ringstead.alerts.messages import Message, one_line
from ringstead.alerts.outcome import Outcome
from ringstead.alerts.settings import Destination
from ringstead_common.cluster_keys import ClusterKeys

WEBHOOK_S_MAX: Final = 4 * TIMEOUT_S
MAIL_S_MAX: Final = 1800.0
"""The timeouts for a whole exchange. A socket's timeout would not end an answer that trickles."""


async def deliver(destination: Destination, message: Message, cluster_key: bytes | ClusterKeys) -> Outcome:
    """Send one message. A mail can take many minutes."""
    target = destination.target
    try:
        endpoint, proxy = target.endpoint(cluster_key), target.proxy_endpoint(cluster_key)
    except SecretUnreadable as error:
        return Outcome(one_line(str(error)))
    timeout_s = MAIL_S_MAX if destination.recipient else WEBHOOK_S_MAX
    with trio.move_on_after(timeout_s):
        if destination.recipient:
            from ringstead.alerts.mail import send

            return await send(endpoint, destination, message)
        from ringstead.alerts.webhook import call

        return await call(endpoint, proxy, target.form, message)
    return Outcome(f"the receiver did not answer within {timeout_s:.0f} seconds")
