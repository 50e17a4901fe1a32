"""A container's Swift ACL in S3's words: grants.

Users of other projects are shown by their ids, everybody by AWS's two groups. A referrer's host (`.r:example.com`) cannot be
said in S3 and can be forged by anybody, so it is shown as everybody.

Invariant: pure.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote

from proxy.identity.users import User
from proxy.s3.xml import element
from proxy.store.bucket_settings.settings import READ_ACL, WRITE_ACL, acl_of
from proxy.store.model import Metadata

GROUPS: Final = "http://acs.amazonaws.com/groups/global/"
LOG_DELIVERY: Final = "http://acs.amazonaws.com/groups/s3/LogDelivery"
"""A group without members: access logs are written without a grant. It is stored under this name."""
_INSTANCE: Final = 'xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance"'


@dataclass(frozen=True, slots=True)
class ShownGrant:
    """Who may do what, in S3's terms."""

    grantee: str
    """A user's id, a project, or the URI of a group."""
    permission: str
    name: str = ""

    def render(self) -> str:
        if self.grantee.startswith((GROUPS, LOG_DELIVERY)):
            grantee = f'<Grantee {_INSTANCE} xsi:type="Group">{element("URI", self.grantee)}</Grantee>'
        else:
            who = element("ID", self.grantee) + element("DisplayName", self.name)
            grantee = f'<Grantee {_INSTANCE} xsi:type="CanonicalUser">{who}</Grantee>'
        return f"<Grant>{grantee}{element('Permission', self.permission)}</Grant>"


def grants(metadata: Metadata) -> list[ShownGrant]:
    """The grants that a container's ACL makes beside its owner's."""
    found: dict[tuple[str, str], ShownGrant] = {}
    for name, permission in ((READ_ACL, "READ"), (WRITE_ACL, "WRITE")):
        for item in acl_of(metadata, name).split(","):
            grantee, shown = _grantee(item)
            if grantee:
                found.setdefault((grantee, permission), ShownGrant(grantee, permission, shown))
    return list(found.values())


def _grantee(item: str) -> tuple[str, str]:
    """Id and name of whom an element of an ACL is about; "" where it grants nothing by itself."""
    if not item or item == ".rlistings" or item.startswith(".r:-"):
        return "", ""
    if item.startswith(".r:"):
        return f"{GROUPS}AllUsers", ""
    if unquote(item) == "*:*":
        return f"{GROUPS}AuthenticatedUsers", ""
    decoded = unquote(item)
    project, _, user = (decoded if decoded.isprintable() else item).partition(":")  # XML has no control characters
    if ":" in user:  # Keystone's PROJECT_ID:USER_ID
        project, _, user = user.partition(":")
    if user in ("", "*"):
        return project, project
    return (item if project == "*" else User(project, user).id), item


def owner_of(user: User, account: str, creator: str = "") -> tuple[str, str]:
    """Id and name of a bucket's owner: the user himself in his own account, else who made the bucket (see `CREATOR`).

    That is the project whose account it is where nobody knows.
    """
    if user.account == account:
        return user.id, user.display_name
    if creator:
        id_, _, name = creator.partition(" ")
        return id_, name
    project = account.removeprefix("AUTH_")
    return project, project
