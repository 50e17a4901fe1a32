"""The headers of accounts and containers: which are copied, and how a repeated run merges them.

Problem: between two runs a setting may change on either server, and nothing has a time.

Idea: as with objects, a merge of three. The notes have a digest of each header's value when it was last copied; digests,
because signing keys are among the values. A header is written only if the source's has changed and Ringstead's has not.

Invariants: what is written is read back; no message has a value.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections import defaultdict
from typing import Final

from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.survey import SKIP_SETTING, Loss
from ringstead.commands.imports.swift.connection import SwiftFailure
from ringstead.commands.imports.swift.names import Names
from ringstead.commands.imports.swift.server import Fields, Place, Server

SKIP_UNMAPPED: Final = "--skip-unmapped"
VERSIONS_ENABLED: Final = "x-versions-enabled"
_GROUPS: Final = {
    "versioning": r"x-versions-enabled|x-(versions|history)-location",
    "acl": r"x-container-(read|write)|x-account-access-control",
    "temp-url-keys": r"x-(account|container)-meta-temp-url-key(-2)?",
    "cors": r"x-container-meta-access-control-.*",
    "web": r"x-container-meta-web-.*",
    "quotas": r"x-container-meta-quota-(bytes|count)|x-account-quota-.*",
    "sync": r"x-container-sync-to",
    "metadata": r"x-(account|container)-(meta-.*|rfc-compliant-etags)",
}
"""The first that fits a header counts."""
SKIPPABLE: Final = (*(name for name in _GROUPS if name != "versioning"), "policy")
Settings = dict[str, dict[str, str]]
"""Headers by their group."""


def settings_in(headers: Fields) -> Settings:
    """The settings among the headers of an account or container."""
    headers = dict(headers)
    if quota := headers.pop("x-account-meta-quota-bytes", None):  # its name in older releases of Swift
        headers.setdefault("x-account-quota-bytes", quota)
    found: Settings = defaultdict(dict)
    for header, value in headers.items():
        group = next((name for name, pattern in _GROUPS.items() if re.fullmatch(pattern, header)), None)
        if group and value:
            found[group][header] = value.lower() if header == VERSIONS_ENABLED else value
    return {name: found[name] for name in _GROUPS}


def translated(headers: Fields, names: Names, skipped: frozenset[str]) -> tuple[Settings, list[Loss]]:
    """The source's settings with Ringstead's names, and what they lack."""
    settings = {name: group for name, group in settings_in(headers).items() if name not in skipped}
    losses = []
    if settings.pop("sync", None):
        losses.append(Loss("container sync", f"{SKIP_SETTING} sync"))
    acls = settings.get("acl", {})
    for header, value in list(acls.items()):
        acls[header], lost = (names.account_acl if "account" in header else names.container_acl)(value)
        if not acls[header]:
            del acls[header]
        if lost:
            text = f"{header.title()} names {' '.join(lost)}, which no --map-user or --map-project maps"
            losses.append(Loss(text, SKIP_UNMAPPED))
    if "quotas" in settings:
        settings["quotas"], lost = _mapped_quotas(settings["quotas"], names)
        losses += [
            Loss(f"the quota of the storage policy {old} has no policy of its own", SKIP_UNMAPPED) for old in lost
        ]
    return settings, losses


def _mapped_quotas(quotas: Fields, names: Names) -> tuple[dict[str, str], list[str]]:
    """Quotas with Ringstead's names of policies, and the old policies whose quota has no place."""
    mapped, lost = {}, []
    for header, value in quotas.items():
        start, by_policy, old = header.partition("-policy-")
        new = names.policies.get(old, "")
        if by_policy and (not new or start + by_policy + new in mapped):
            lost.append(old)
        else:
            mapped[start + by_policy + new] = value
    return mapped, lost


def loosens(wanted: Fields, here: Fields) -> bool:
    """Whether Ringstead has quotas, and the source's are no tighter: then new objects may need them."""
    return bool(here) and all(
        header in here and value.isdecimal() and here[header].isdecimal() and int(value) >= int(here[header])
        for header, value in wanted.items()
    )


def create(target: Server, memory: Memory, place: Place, policy: str, versioning: Fields) -> None:
    """Create an account or container. Its versioning goes along, since a later change takes seconds. Raises SwiftFailure."""
    headers = {name: "true" if name == VERSIONS_ENABLED else value for name, value in versioning.items()}
    if versioning.get(VERSIONS_ENABLED) == "false":
        memory.note_setting(str(place), "versioning", json.dumps({VERSIONS_ENABLED: _digest("true")}), "")
    target.ask("PUT", place, None, headers | ({"x-storage-policy": policy} if policy else {}))


def copy_group(target: Server, memory: Memory, place: Place, group: str, wanted: Fields, overwrite: bool) -> None:
    """Give an account or container the source's headers of one group. Raises SwiftFailure."""
    last: dict[str, str] = json.loads((memory.setting(str(place), group) or ("{}",))[0])
    due = [name for name in {**last, **wanted} if overwrite or _digest(wanted.get(name, "")) != last.get(name, "")]
    if not due:
        return
    here = _current(target, place, group)
    if wanted.get(VERSIONS_ENABLED) == "false" and VERSIONS_ENABLED not in here:
        last[VERSIONS_ENABLED] = _digest("true")  # only what was enabled can be suspended
        memory.note_setting(str(place), group, json.dumps(last), "")
        target.ask("POST", place, None, {VERSIONS_ENABLED: "true"})
        here[VERSIONS_ENABLED] = "true"
    changes = {name: wanted.get(name, "") for name in due if here.get(name, "") != wanted.get(name, "")}
    conflicts = [name for name in changes if not overwrite and _digest(here.get(name, "")) != last.get(name, "")]
    changes = {name: value for name, value in changes.items() if name not in conflicts}
    if changes:
        target.ask("POST", place, None, changes)
        here = _current(target, place, group)
        if wrong := [name for name, value in changes.items() if here.get(name, "") != value]:
            raise SwiftFailure(target.name, "", f"{_title(wrong[0])} reads back with another value")
    last |= {name: _digest(wanted.get(name, "")) for name in due if name not in conflicts}
    memory.note_setting(str(place), group, json.dumps({name: value for name, value in last.items() if value}), "")
    if conflicts:
        message = f"somebody has set {_title(conflicts[0])} to a different value; --overwrite takes the source's"
        raise SwiftFailure(target.name, "", message)


def differing(wanted: Fields, here: Fields) -> list[str]:
    """The names of the headers in which two sets differ."""
    return sorted(_title(name) for name in {**wanted, **here} if wanted.get(name, "") != here.get(name, ""))


def _current(target: Server, place: Place, group: str) -> dict[str, str]:
    return settings_in(target.head(place) or {})[group]


def _title(header: str) -> str:
    return header.encode("latin-1").title().decode(errors="replace")


def _digest(value: str) -> str:
    return value and hashlib.sha256(value.encode()).hexdigest()[:32]
