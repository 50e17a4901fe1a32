"""What the old cluster's accounts, projects, users and storage policies are called in Ringstead.

Problem: an ACL names people. The same name here may be somebody else, and the same entry may mean more: `p:*` grants
nothing under tempauth, and a bare word is a project there but a role under Keystone.

Idea: an entry is kept only if the operator's options say whom it means here. All others are left out and reported.

Source: Swift's middlewares tempauth and keystoneauth.

Invariants: pure; referrers stay as they are, in their order, since a later one may take back an earlier one.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import quote, unquote

PREFIX: Final = "AUTH_"
_LEVELS: Final = ("admin", "read-only", "read-write")


@dataclass(frozen=True)
class Names:
    """The operator's mappings, each from the old name to the new one."""

    keystone: bool = False
    """The source's ACLs are read as its middleware keystoneauth does, not as tempauth."""
    accounts: Mapping[str, str] = field(default_factory=dict)
    projects: Mapping[str, str] = field(default_factory=dict)
    users: Mapping[str, str] = field(default_factory=dict)
    same: bool = False
    """What is not mapped has the same name on both sides."""
    policies: Mapping[str, str] = field(default_factory=dict)
    """In lower case. An empty new name stands for Ringstead's default."""

    def account(self, old: str) -> str | None:
        """Return the name that an old account has here; None if nothing says which it is."""
        if old in self.accounts:
            return self.accounts[old]
        if old.startswith(PREFIX) and old.removeprefix(PREFIX) in self.projects:
            return PREFIX + self.projects[old.removeprefix(PREFIX)]
        return old if self.same else None

    def container_acl(self, header: str) -> tuple[str, list[str]]:
        """X-Container-Read or -Write for Ringstead, and the entries that it lacks."""
        kept, lost = [], []
        for entry in filter(None, (part.strip(" \t") for part in header.split(","))):
            if entry == ".rlistings" or entry.startswith(".r:"):
                kept.append(entry)
            elif new := self._grantee(old := unquote(_text(entry))):
                kept.append(quote(new, safe=":*@+=/"))
            else:
                lost.append(old)
        return ",".join(kept), lost

    def account_acl(self, header: str) -> tuple[str, list[str]]:
        """X-Account-Access-Control for Ringstead, and the entries that it lacks."""
        try:
            acl = json.loads(_text(header))
            levels = {level: [str(entry) for entry in acl.get(level, ())] for level in _LEVELS}
        except (ValueError, TypeError, AttributeError):
            return "", ["an ACL that is not valid JSON"]
        kept = {level: list(filter(None, map(self._grantee, entries))) for level, entries in levels.items()}
        kept = {level: entries for level, entries in kept.items() if entries}
        lost = [entry for entries in levels.values() for entry in entries if not self._grantee(entry)]
        return json.dumps(kept, separators=(",", ":")) if kept else "", lost

    def _grantee(self, entry: str) -> str | None:
        if entry in self.users:
            return self.users[entry]
        project, colon, user = entry.partition(":")
        new = self._project(project)
        if not colon:  # a role; or under tempauth a project's users, or with the prefix only its administrators
            return f"{new}:*" if new and not self.keystone and not entry.startswith(PREFIX) else None
        if user == "*":
            return f"{new}:*" if new and self.keystone else None
        if self.keystone and user in self.users:
            return self.users[user]
        return f"{new}:{user}" if new and user and self.same else None

    def _project(self, old: str) -> str | None:
        if old in self.projects:
            return self.projects[old]
        if (account := self.accounts.get(PREFIX + old, "")).startswith(PREFIX):
            return account.removeprefix(PREFIX)
        return old if self.same and old != "*" and not old.startswith(".") else None


def _text(header: str) -> str:
    return header.encode("latin-1").decode(errors="replace")
