"""What a mail or a webhook's request says. Pure.

Invariant: names that users chose stay text. They add no line or header, and in a chat no mention or disguised link.
"""

from __future__ import annotations

import html
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from ringstead.alerts.ledger import Alert
from ringstead_common.control_characters import replace_unprintable

SEVERITIES: Final = ("info", "warning", "error", "critical")
"""By level."""
TEST: Final = "Test: alerts will arrive here"
_SUBJECT_CHARS_MAX: Final = 120
_BREAK: Final = "\N{ZERO WIDTH SPACE}"


@dataclass(frozen=True)
class Message:
    """One mail or request to a webhook, about some alerts. Without alerts it is a test."""

    cluster_name: str
    node: str
    """The address of the node that sends it."""
    alerts: Sequence[Alert] = ()
    line_chars_max: int = 500

    @property
    def subject(self) -> str:
        """The first alert, and how many follow."""
        latest = self.latest
        if not latest:
            return f"[{self.cluster_name}] {TEST}"
        more = f" (and {len(latest) - 1} more)" if len(latest) > 1 else ""
        return f"[{self.cluster_name}] {one_line(_headline(latest[0]), _SUBJECT_CHARS_MAX)}{more}"

    @property
    def paragraphs(self) -> list[list[str]]:
        """The lines about each of the latest alerts. The first line is its headline."""
        paragraphs = [[one_line(line, self.line_chars_max) for line in _lines(alert)] for alert in self.latest]
        return paragraphs or [[f"{TEST}."]]

    @property
    def footer(self) -> str:
        return f"Sent by {self.node}. `ringstead status` shows the present state."

    @property
    def body(self) -> str:
        return "\n\n".join([*map("\n".join, self.paragraphs), self.footer])

    def as_json(self) -> dict[str, Any]:
        """Return the body in our own format. Chat servers show `text`, and programs read the rest."""
        return {
            "text": escaped(f"[{self.cluster_name}] {self.body}"),
            "cluster": self.cluster_name,
            "node": self.node,
            "alerts": [alert_json(alert) for alert in self.alerts],
        }

    @property
    def latest(self) -> list[Alert]:
        """The last version of each alert. So people get one paragraph if its beginning and end arrive together."""
        return list({alert.id: alert for alert in self.alerts}.values())


def alert_json(alert: Alert) -> dict[str, Any]:
    """The fields for webhooks and `--json`."""
    kind, _, subject = alert.key.partition(":")
    return {
        "id": alert.id,
        "status": "firing" if alert.is_open else "resolved",
        "severity": SEVERITIES[alert.level],
        "kind": kind,
        "subject": subject,
        "text": alert.text,
        "remedy": alert.remedy,
        "started": time_text(alert.started_s),
        "ended": None if alert.ended_s is None else time_text(alert.ended_s),
    }


def one_line(text: str, chars_max: int = 500) -> str:
    """The text as one printable line of bounded length."""
    cut = text if len(text) <= chars_max else text[: chars_max - 3] + "..."
    return replace_unprintable(cut, " ")


def unlinked(text: str) -> str:
    """Break each `@name` and `[words](URL)` with an invisible character."""
    return text.replace("@", f"@{_BREAK}").replace("](", f"]{_BREAK}(")


def escaped(text: str) -> str:
    """Escape text for Slack and Mattermost, which also act on `<!channel>` and `<URL|words>`."""
    return unlinked(html.escape(text, quote=False))


def time_text(time_s: float) -> str:
    """The time as in RFC 3339."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def _headline(alert: Alert) -> str:
    return f"{SEVERITIES[alert.level].upper() if alert.is_open else 'RESOLVED'}: {alert.text}"


def _lines(alert: Alert) -> list[str]:
    """Return the lines about one alert: its headline, the remedy while it is open, and its id and times."""
    lines = [_headline(alert)]
    if alert.is_open and alert.remedy:
        lines.append(f"What to do: {alert.remedy}")
    until = "" if alert.ended_s is None else f", ended {time_text(alert.ended_s)}"
    lines.append(f"Alert {alert.id}, opened {time_text(alert.started_s)}{until}")
    return lines
