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

SEVERITIES: Final = ("info", "warning", "error", "critical")
"""By level."""
_SUBJECT_CHARS_MAX: Final = 120
_BREAK: Final = "\N{ZERO WIDTH SPACE}"


@dataclass(frozen=True)
class Message:
    """Without alerts it is a test."""

    cluster_name: str
    node: str
    """The address of the node that sends it."""
    alerts: Sequence[Alert] = ()

    @property
    def subject(self) -> str:
        """The first alert, and how many follow."""
        if not (latest := self._latest):
            return f"[{self.cluster_name}] Test: alerts will arrive here"
        more = f" (and {len(latest) - 1} more)" * (len(latest) > 1)
        return f"[{self.cluster_name}] {one_line(_headline(latest[0]), _SUBJECT_CHARS_MAX)}{more}"

    @property
    def body(self) -> str:
        paragraphs = [_paragraph(alert) for alert in self._latest] or ["Test: alerts will arrive here."]
        return "\n\n".join([*paragraphs, f"Sent by {self.node}. `ringstead status` shows the present state."])

    def as_json(self) -> dict[str, Any]:
        """Chat servers show `text`, and programs read the rest."""
        text = html.escape(f"[{self.cluster_name}] {self.body}", quote=False)
        return {
            "text": text.replace("@", f"@{_BREAK}").replace("](", f"]{_BREAK}("),
            "cluster": self.cluster_name,
            "node": self.node,
            "alerts": [alert_json(alert) for alert in self.alerts],
        }

    @property
    def _latest(self) -> list[Alert]:
        """People get one paragraph for an alert whose beginning and end arrive together."""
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
    return "".join(char if char.isprintable() else " " for char in cut)


def time_text(time_s: float) -> str:
    """The time as in RFC 3339."""
    return f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"


def _headline(alert: Alert) -> str:
    return f"{SEVERITIES[alert.level].upper() if alert.is_open else 'RESOLVED'}: {alert.text}"


def _paragraph(alert: Alert) -> str:
    remedy = [f"What to do: {alert.remedy}"] * bool(alert.is_open and alert.remedy)
    until = "" if alert.ended_s is None else f", ended {time_text(alert.ended_s)}"
    lines = [_headline(alert), *remedy, f"Alert {alert.id}, opened {time_text(alert.started_s)}{until}"]
    return "\n".join(map(one_line, lines))
