"""Sends an alert's message to a webhook, directly or through an HTTP proxy, and says what the answer means.

The proxy is the target's own. `https_proxy` is ignored: a command and each node's daemons have different environments, so
a test would prove nothing.
"""

from __future__ import annotations

import html
import re
from contextlib import closing
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

import urllib3
from urllib3.exceptions import InvalidHeader, ProtocolError, ProxyError

from proxy.reports.senders import ANSWER_BYTES_MAX, TIMEOUT_S, Endpoint
from proxy.reports.webhooks import FAILURES, Answer, Proxy, Webhook
from ringstead.alerts.connections import begins_with_tls, in_own_thread, met_plain_text
from ringstead.alerts.formats import Format, Request
from ringstead.alerts.messages import Message
from ringstead.alerts.outcome import Outcome, quoted

RETRY_AFTER_S_MAX: Final = 3600.0
_OF_THE_MESSAGE: Final = (400, 413, 422)
_TAGS: Final = re.compile(r"<(?:style|script)[^<]*|<[^<>]*>")
_TEAMS_FAILURE: Final = re.compile(r"Microsoft Teams endpoint returned HTTP error (\d{3})")
"""The connectors of Teams say this in an answer with the status 200."""


async def call(endpoint: Endpoint, proxy: Endpoint | None, form: Format, message: Message) -> Outcome:
    """Send the message to the webhook in that format, and return what became of it."""
    request = form.request(message)
    url = urlsplit(endpoint.url)
    endpoints = (endpoint, proxy) if proxy else (endpoint,)
    try:
        answer = await in_own_thread(partial(_send, endpoint, proxy, form.url(endpoint.url, request), request))
    except ProxyError as error:
        reason = error.original_error.__cause__ or error.original_error
        return Outcome(f"the proxy gave no connection: {quoted(str(reason), *endpoints)}")
    except FAILURES as error:
        if met_plain_text(error):
            return Outcome("the webhook's port speaks no TLS: write http://, or name its port for https://")
        was_cut_off = isinstance(error, ProtocolError) and url.scheme == "http" and proxy is None
        if was_cut_off and await begins_with_tls(str(url.hostname), url.port or 80):
            return Outcome("the webhook's port speaks TLS: write https://")
        return Outcome(f"the webhook can't be reached: {quoted(str(error.__cause__ or error), *endpoints)}")
    body = answer.body.decode(errors="replace")  # the status stands, even if the body could not be read
    if "html" in answer.headers.get("content-type", ""):
        body = html.unescape(_TAGS.sub(" ", body))
    who = "the webhook or its proxy" if proxy and url.scheme == "http" else "the webhook"
    return _outcome(who, answer, quoted(body, *endpoints))


def _send(endpoint: Endpoint, proxy: Endpoint | None, url: str, request: Request) -> Answer:
    """Send the request on a connection of its own. It blocks. Raises one of FAILURES."""
    tls = endpoint.tls() if urlsplit(url).scheme == "https" else None
    route = None if proxy is None else Proxy(proxy.url, proxy.authorization)
    with closing(Webhook(url, tls, TIMEOUT_S, route)) as webhook:
        return webhook.send(
            request.body,
            content_type=request.content_type,
            authorization=endpoint.authorization,
            answer_bytes_max=ANSWER_BYTES_MAX,
        )


def _outcome(who: str, answer: Answer, words: str) -> Outcome:
    """Return what an answer means. `who` names its sender in messages, and `words` is its body without secrets."""
    status = answer.status
    if status == HTTPStatus.OK and not words.startswith("{"):
        teams_failure = _TEAMS_FAILURE.search(words)
        if teams_failure:
            status = int(teams_failure[1])
    if 200 <= status < 300:
        return Outcome(is_unread=status == HTTPStatus.ACCEPTED)
    if 300 <= status < 400:
        words = "redirects are not followed, so give the final URL"
    problem = f"{who} answered {status}: {words}" if words else f"{who} answered {status}"
    return Outcome(problem, status in _OF_THE_MESSAGE, _retry_after_s(answer))


def _retry_after_s(answer: Answer) -> float:
    """Return the wait that the Retry-After header asks for, up to an hour; 0 if it is missing or malformed."""
    try:
        asked_s = urllib3.Retry().parse_retry_after(answer.headers.get("retry-after", "0"))
        return min(RETRY_AFTER_S_MAX, asked_s or 0.0)
    except (InvalidHeader, ValueError, OverflowError):
        return 0.0
