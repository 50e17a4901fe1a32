"""The URLs of actions: what each means, whether the operator allows it, and how it is kept.

Invariants:
- A URL's path and query are secrets. They are sealed at rest, and appear in no history, log or error.
- A URL that looks like a stack's signal is never requested, whatever its host. It is resolved in the alarm's project.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from enum import Enum
from fnmatch import fnmatchcase
from typing import Any, Final

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.lifecycle.self_service import SelfService
from scheduler.records.applications.alarms import ACTION_LISTS, AlarmRecord
from scheduler.records.key_marks import present_mark
from scheduler.records.secrets import PoolSecrets

_KEY_MARKS: Final = "key_marks"
_ORIGIN: Final = re.compile(r"([\w+]+://)(?:[^/?#]*@)?([^/?#]*)")


class ActionKind(Enum):
    """What an action's URL asks for. The values are patterns, and the first that matches a whole URL decides."""

    LOG = r"log:(//)?"
    MAIL = r"mailto:(?=.{,254}$)[\w+'=-]+(\.[\w+'=-]+)*@[\w-]+(\.[\w-]+)*"
    REPLACE_MEMBERS = r"(trust\+)?heat://"
    SIGNAL = r"(trust\+)?https?://[!-~]+/(signal/[0-9a-f-]{36}/[\w-]+|stacks/[^/]+/[^/]+/resources/[^/]+/signal)"
    WEBHOOK = r"https?://[!-~]+"


def kind_of(url: str) -> ActionKind:
    """Return the kind of action that a URL stands for. Raises RequestError if it is not supported."""
    for kind in ActionKind:
        if re.fullmatch(kind.value, url, re.ASCII):
            return kind
    if url.startswith("mailto:"):
        address = url.removeprefix("mailto:")
        raise RequestError(f"{short(address)!r} is not a mail address; write one like ops@example.org, in ASCII")
    raise RequestError(
        f"the action {short(_origin(url))!r} is not supported; use a scaling policy's signal_url, https://HOST/PATH, "
        "mailto:ADDRESS, log:// or trust+heat://"
    )


def without_secret(url: str) -> str:
    """Return an action's URL as anyone may see it: of an HTTP URL, only scheme and host. Raises RequestError."""
    kind = kind_of(url)
    if kind is ActionKind.SIGNAL:
        return f"{_origin(url)}/signal"
    if kind is ActionKind.WEBHOOK:
        return _origin(url)
    return url


def without_signal_secret(url: str) -> str:
    """Mask a stack's signal URL, and leave any other action as it is."""
    return without_secret(url) if kind_of(url) is ActionKind.SIGNAL else url


def with_signal_secrets(given: Sequence[object], stored: Sequence[str]) -> list[object]:
    """Undo `without_signal_secret` in the actions that a client sends back. Equal masks keep their order."""
    unused = list(stored)
    restored: list[object] = []
    for url in given:
        original = next((each for each in unused if without_signal_secret(each) == url), None)
        if original is not None:
            unused.remove(original)
        restored.append(original or url)
    return restored


def _origin(url: str) -> str:
    """Return the URL as `scheme://host/...`, without user, path and query. Text of another form stays as it is."""
    found = _ORIGIN.match(url)
    return f"{found[1]}{found[2]}/..." if found else url


def receiver_of(url: str) -> str:
    """Return a short hash of an action's URL. It tells an alarm's actions apart in the outbox, and reveals no secret."""
    return hashlib.sha256(url.encode()).hexdigest()[:16]


def check_allowed(url: str, allowed: SelfService) -> None:
    """Raise RequestError for an unsupported action, and for a webhook or mail address that the operator does not allow."""
    kind = kind_of(url)
    if kind is ActionKind.WEBHOOK and not allowed.alarm_webhooks.admits_url(url):
        raise RequestError(
            f"alarms may not call {short(_origin(url))}; ask the operator to add it to alarm_webhook_allow"
        )
    if kind is ActionKind.MAIL:
        address = url.removeprefix("mailto:")
        if not any(fnmatchcase(address.lower(), pattern.lower()) for pattern in allowed.alarm_recipients):
            raise RequestError(f"alarms may not send mail to {address}; ask the operator to add it to alarm_mail_allow")


def seal_actions(
    secrets: PoolSecrets, alarm_id: str, settings: Mapping[str, Any], before: AlarmRecord | None = None
) -> bytes:
    """Return the lists of actions in an alarm's settings, encrypted for storing in that alarm's record.

    A webhook keeps the mark that it has in the record `before`. A new one gets that of the present cluster key.
    """
    stored = {key: settings[key] for key in ACTION_LISTS.values()}
    if mark := present_mark(secrets.keys()):
        old_marks = _webhook_marks(secrets, before) if before else {}
        stored[_KEY_MARKS] = {url: old_marks.get(url, mark) for url in _webhooks(stored)}
    return secrets.seal_json(f"action list of alarm {alarm_id}", stored)


def open_actions(secrets: PoolSecrets, alarm: AlarmRecord) -> dict[str, Sequence[str]]:
    """Decrypt an alarm's actions, and return their URLs by the name of their setting. Raises SecretUnreadable."""
    return {key: urls for key, urls in _open(secrets, alarm).items() if key != _KEY_MARKS}


def has_earlier_webhook(secrets: PoolSecrets, alarm: AlarmRecord) -> bool:
    """Tell whether an alarm had one of its webhooks before the present cluster key. Raises SecretUnreadable."""
    mark = present_mark(secrets.keys())
    return any(each != mark for each in _webhook_marks(secrets, alarm).values())


def _webhook_marks(secrets: PoolSecrets, alarm: AlarmRecord) -> dict[str, str]:
    """Return, by URL, the mark of the cluster key under which each webhook was added."""
    stored = _open(secrets, alarm)
    marks = stored.get(_KEY_MARKS, {})
    return {url: marks.get(url, "") for url in _webhooks(stored)}


def _webhooks(lists: Mapping[str, Any]) -> list[str]:
    return [url for key in ACTION_LISTS.values() for url in lists[key] if kind_of(url) is ActionKind.WEBHOOK]


def _open(secrets: PoolSecrets, alarm: AlarmRecord) -> dict[str, Any]:
    return dict(secrets.open_json(f"action list of alarm {alarm.id}", alarm.sealed_actions or b""))
