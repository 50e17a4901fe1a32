"""The request that each kind of webhook wants, and how its URL is recognized. Pure.

Problem: each service has its own JSON, its own markup and its own limit, and refuses or drops everything else.

Idea: a format is a function and a size. The size is that of the whole body in UTF-8, which is never less than the
characters that a service counts. The sender splits a message until it fits; a single alert that does not fit is shortened.

Rejected: Apprise, which knows these services. It sends the requests itself, and says only whether they succeeded.

Invariant: names that users chose stay text. They make no mention and no disguised link.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from ringstead.alerts.ledger import Alert
from ringstead.alerts.messages import TEST, Message, alert_json, escaped, time_text, unlinked

JSON: Final = ""
"""Our own format, which targets of release 0.4 have."""
HEARTBEAT: Final = "heartbeat"
_LINE_CHARS_MIN: Final = 40
_SUPPRESS_EMBEDS: Final = 1 << 2
"""Discord's flag against previews of links."""
_NTFY_PRIORITIES: Final = ("default", "default", "high", "urgent")
"""By level."""


@dataclass(frozen=True)
class Request:
    body: bytes | None
    """None for a GET."""
    content_type: str = "application/json"
    query: Mapping[str, str] = field(default_factory=dict)
    """Is added to the URL's own."""


@dataclass(frozen=True)
class Format:
    render: Callable[[Message], Request]
    bytes_max: int | None = None
    urls: str = ""
    """A pattern for the host and path of the service's webhooks."""
    repeats: bool = False
    """The service ends an alert that is not sent again and again."""
    dropped_suffix: str = ""
    """At the end of a URL's path, it would select another format."""

    def fits(self, message: Message) -> bool:
        return self.bytes_max is None or len(self.render(message).body or b"") <= self.bytes_max

    def request(self, message: Message) -> Request:
        """Render the message, with shorter lines if it is too long."""
        while not self.fits(message) and message.line_chars_max > _LINE_CHARS_MIN:
            message = replace(message, line_chars_max=message.line_chars_max * 3 // 4)
        return self.render(message)

    def url(self, url: str, request: Request) -> str:
        """Return where the request goes, given the target's URL."""
        parts = urlsplit(url)
        query = "&".join(filter(None, (parts.query, urlencode(request.query))))
        return parts._replace(path=parts.path.removesuffix(self.dropped_suffix), query=query).geturl()


def recognized(url: str) -> str:
    """Return the name of the format that a webhook's URL asks for; JSON if it is not known."""
    parts = urlsplit(url)
    place = f"{parts.hostname}{parts.path}"
    return next((name for name, one in FORMATS.items() if one.urls and re.fullmatch(one.urls, place)), JSON)


def _own(message: Message) -> Request:
    """Render a message in our own JSON format."""
    return Request(json.dumps(message.as_json()).encode())


def _slack(message: Message) -> Request:
    return _json({"text": _chat_text(message, escaped, "*"), "unfurl_links": False, "unfurl_media": False})


def _mattermost(message: Message) -> Request:
    return _json({"text": _chat_text(message, escaped, "**")})


def _discord(message: Message) -> Request:
    """Render a message for Discord. Without `wait` it would answer before it has saved it, and report no failure."""
    text = _chat_text(message, _without_tags, "**")
    request = _json({"content": text, "allowed_mentions": {"parse": []}, "flags": _SUPPRESS_EMBEDS})
    return replace(request, query={"wait": "true"})


def _google_chat(message: Message) -> Request:
    return _json({"text": _chat_text(message, _without_tags, "*")})


def _teams(message: Message) -> Request:
    """Render an Adaptive Card. A workflow posts each attachment, and fails without one."""

    def block(line: str, **style: Any) -> dict[str, Any]:
        return {"type": "TextBlock", "text": _without_tags(line), "wrap": True, **style}

    blocks = []
    colors = ["Attention" if alert.is_open else "Good" for alert in message.latest] or ["Default"]
    for (headline, *details), color in zip(message.paragraphs, colors, strict=True):
        blocks.append(block(f"[{message.cluster_name}] {headline}", weight="Bolder", color=color))
        blocks += [block(line, spacing="None") for line in details]
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [*blocks, block(message.footer, isSubtle=True)],
        "msteams": {"width": "Full"},
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    return _json({"type": "message", "attachments": [attachment]})


def _ntfy(message: Message) -> Request:
    """Render plain text. The title is in the query, where it needs no encoding that only newer servers know."""
    levels = [alert.level for alert in message.latest if alert.is_open]
    query = {
        "title": message.subject,
        "priority": _NTFY_PRIORITIES[max(levels, default=0)],
        "tags": "warning" if levels else "white_check_mark",
    }
    return Request(message.body.encode(), "text/plain; charset=utf-8", query)


def _alertmanager(message: Message) -> Request:
    """Render the alerts for `POST /api/v2/alerts`. A test is an alert too, which Alertmanager ends by itself."""
    alerts = [_alertmanager_alert(alert, message.cluster_name) for alert in message.latest]
    labels = {"alertname": "test", "cluster": message.cluster_name, "severity": "info"}
    return _json(alerts or [{"labels": labels, "annotations": {"summary": TEST}}])


def _alertmanager_alert(alert: Alert, cluster_name: str) -> dict[str, Any]:
    """Return one alert as Alertmanager takes it.

    An open alert has no times, so that a wrong clock here neither ends it nor makes it invalid.
    """
    fields = alert_json(alert)
    labels = {name: fields[name] for name in ("id", "subject", "severity") if fields[name]}
    posted: dict[str, Any] = {
        "labels": {"alertname": fields["kind"], "cluster": cluster_name, **labels},
        "annotations": {"summary": alert.text, "description": alert.remedy, "started": fields["started"]},
    }
    if alert.ended_s is not None:
        posted["startsAt"] = time_text(min(alert.started_s, alert.ended_s))
        posted["endsAt"] = fields["ended"]
    return posted


def _chat_text(message: Message, escape: Callable[[str], str], bold: str) -> str:
    """Return the message as text for a chat: escaped by `escape`, with each headline between two `bold` marks."""
    paragraphs = []
    for headline, *details in message.paragraphs:
        title = escape(f"[{message.cluster_name}] {headline}".strip())
        paragraphs.append("\n".join([f"{bold}{title}{bold}", *map(escape, details)]))
    return "\n\n".join([*paragraphs, message.footer])


def _without_tags(text: str) -> str:
    """Escape text for a service that would show `&lt;` as it is, and acts on `<users/all>` or `<URL|words>`."""
    return unlinked(text).replace("<", "\N{FULLWIDTH LESS-THAN SIGN}")


def _json(value: object) -> Request:
    return Request(json.dumps(value, ensure_ascii=False).encode(errors="replace"))


FORMATS: Final[Mapping[str, Format]] = {
    JSON: Format(_own),
    # Slack cuts a text into several messages at 4,000 characters.
    "slack": Format(_slack, 4000, r"hooks\.slack(-gov)?\.com/services/.+"),
    # A post has up to 16,383 characters.
    "mattermost": Format(_mattermost, 16_000, r".+/hooks/[a-z0-9]{26}"),
    "discord": Format(_discord, 2000, r"(\w+\.)?discord(app)?\.com/api(/v\d+)?/webhooks/.+", dropped_suffix="/slack"),
    # The limit is 28 KB, and a workflow does not tell us of a failure. So the card fits even in UTF-16.
    "teams": Format(
        _teams, 14_000, r"[^/]+\.(logic\.azure\.(com|us)|api\.powerplatform\.(com|us)|webhook\.office\.com)/.+"
    ),
    # The limit of 32,000 bytes is for the whole message as Google stores it, so we stay well below.
    "google-chat": Format(_google_chat, 4000, r"chat\.googleapis\.com/.+"),
    # From 4,096 bytes on, ntfy makes an attachment of the text, or refuses it.
    "ntfy": Format(_ntfy, 4000, r"ntfy\.[^/]+/[\w-]+"),
    "alertmanager": Format(_alertmanager, None, r".+/api/v2/alerts", repeats=True),
    HEARTBEAT: Format(lambda _: Request(None)),
}
