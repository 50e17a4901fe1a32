"""Who may do what with a container: Swift's ACLs, which hold for S3 requests too.

    X-Container-Read: .r:*,.rlistings,science:ada,art:*
    X-Container-Write: science:ada

An element is a referrer (`.r:*`, `.r:host`, `.r:.domain`, denied with `.r:-host`; the last that matches counts),
`.rlistings` (who reads by referrer may also list), or users. These are written as for Swift's tempauth (PROJECT:NAME,
PROJECT, AUTH_PROJECT) or keystoneauth (PROJECT:USER_ID, PROJECT:*, *:USER_ID, *:NAME, *:*, a role), and may be
percent-encoded.

A container's ACL gives access to its objects, and to its listing; to change or delete the container, and anything of the
account, one must be its owner or an administrator, or be named in the account's ACL.

S3's public access block restricts an ACL: its second flag (IgnorePublicAcls) takes the public elements out of what is in
force (`acl_of`), its first (BlockPublicAcls) keeps new ones from being set. How the rights are put together with all others
is in `proxy.access.authorization`.

Invariant: pure; an ACL that was stored damaged or by another hand grants nothing where it is not understood.
"""

from __future__ import annotations

from urllib.parse import unquote, urlsplit

from proxy.identity.profiles import DEFAULT_DOMAIN
from proxy.identity.users import User, domain_home
from proxy.store.bucket_settings.settings import PUBLIC_ACCESS_BLOCK, acl_of
from proxy.store.model import Metadata
from proxy.store.names import SERVICE_PREFIX

__all__ = [
    "ACL_BYTES_MAX",
    "acl_of",
    "blocks_public_acls",
    "clean_read_acl",
    "clean_write_acl",
    "may_read",
    "may_write",
    "owns",
    "referrer_granted",
    "user_granted",
]

ACL_BYTES_MAX = 8192
"""As much as Swift takes in one header."""
_REFERRER_SPELLINGS = (".r", ".ref", ".referer", ".referrer")
_WITHOUT_PROJECT = domain_home(DEFAULT_DOMAIN)


def clean_read_acl(value: str) -> str:
    """An ACL in its short form, checked. Raises ValueError, in Swift's words."""
    return _clean(value, referrers=True)


def clean_write_acl(value: str) -> str:
    """A write ACL, checked: users only, since anybody can forge a referrer. Raises ValueError."""
    return _clean(value, referrers=False)


def _clean(value: str, *, referrers: bool) -> str:
    elements: list[str] = []
    for element in filter(None, map(str.strip, value.split(","))):
        designator, colon, rest = map(str.strip, element.partition(":"))
        if not (colon and designator.startswith(".")):
            elements.append(element)
        elif designator not in _REFERRER_SPELLINGS:
            raise ValueError(f"Unknown designator {designator!r} in ACL: {element!r}")
        elif not referrers:
            raise ValueError(f"Referrers not allowed in write ACL: {element!r}")
        else:
            elements.append(f".r:{_clean_referrer(rest, element)}")
    cleaned = ",".join(elements)
    if len(cleaned.encode("utf-8", "surrogateescape")) > ACL_BYTES_MAX:
        raise ValueError(f"An ACL has at most {ACL_BYTES_MAX} bytes")
    return cleaned


def _clean_referrer(rest: str, element: str) -> str:
    minus, host = ("-", rest[1:].strip()) if rest.startswith("-") else ("", rest)
    if host.startswith("*") and host != "*":
        host = host[1:].strip()
    if not host or host == ".":
        raise ValueError(f"No host/domain value after referrer designation in ACL: {element!r}")
    return minus + host


def _elements(acl: str) -> list[str]:
    return [unquote(element) for element in acl.split(",")] if "%" in acl else acl.split(",")


def own_names(user: User) -> tuple[str, ...]:
    """The elements that name this one user. A user's ID is HOME:NAME, so Keystone's forms have two colons."""
    user_id = user.full_name
    names = (user_id, f"{user.project}:{user_id}", f"*:{user_id}")
    return (*names, f"{user.project}:{user.name}") if user.home == _WITHOUT_PROJECT else names


def project_names(user: User) -> tuple[str, ...]:
    """The elements that name the whole project that a user acts in. As in Swift, the account's name leaves out guests."""
    names = (user.project, f"{user.project}:*")
    return names if user.guest else (*names, user.account)


def user_granted(acl: str, user: User, account: str = "") -> bool:
    """Whether an ACL names the user. A role counts only in an `account` of the user's project."""
    if not acl:
        return False
    grants = {*own_names(user), *project_names(user), "*:*"}
    if user.iam is None:  # any project can give an IAM user any name
        grants.add(f"*:{user.name}")
    elements = _elements(acl)
    if not grants.isdisjoint(elements):
        return True
    if account not in (user.account, SERVICE_PREFIX + user.project) or user.role is None:
        return False
    roles = (*user.role.implied, *(user.custom_roles or {}).values())
    return not {role.lower() for role in roles}.isdisjoint(map(str.lower, elements))


def without_project(acl: str, user: User) -> str:
    """An ACL without the elements that name the user's whole project."""
    whole = project_names(user)
    return ",".join(element for element in acl.split(",") if unquote(element) not in whole)


def referrer_granted(acl: str, referrer: bytes | None) -> bool:
    """Whether an ACL lets in whoever comes from a page of this address (None: from none, which is the host `unknown`)."""
    try:
        host = (urlsplit(referrer.decode("latin-1")).hostname or "") if referrer else ""
    except ValueError:
        host = ""
    host = host or "unknown"
    allowed = False
    for element in acl.split(","):
        if not element.startswith(".r:"):
            continue
        pattern = element[3:]
        denies = pattern.startswith("-")
        pattern = pattern.removeprefix("-")
        if pattern == "*" or pattern == host or (pattern.startswith(".") and host.endswith(pattern)):
            allowed = not denies
    return allowed


def owns(user: User | None, account: str) -> bool:
    """Whether the account is the user's own, or one of all those that an administrator may act on."""
    if user is None or user.iam is not None or user.guest:
        return False
    return user.account == account or is_own(user, account) or (user.is_reseller and not account.startswith("."))


def is_own(user: User | None, account: str) -> bool:
    """Whether an account is that of the user's project, or its service account and a service token came with the request."""
    return user is not None and (user.account == account or (user.vouched and account == SERVICE_PREFIX + user.project))


def may_read(acl: str, user: User | None, referrer: bytes | None, *, listing: bool, account: str = "") -> bool:
    """Whether a container's read ACL lets this request read an object (or, `listing`, the container)."""
    if not acl:
        return False
    if user is not None and user_granted(acl, user, account):
        return True
    if referrer_granted(acl, referrer):
        return not listing or ".rlistings" in _elements(acl)
    return False


def may_write(acl: str, user: User | None, account: str = "") -> bool:
    """Whether a container's write ACL lets this user write its objects."""
    return user is not None and user_granted(acl, user, account)


def blocks_public_acls(metadata: Metadata) -> bool:
    """Whether a container must not be given a public ACL."""
    return metadata.get(PUBLIC_ACCESS_BLOCK, "")[:1] == "1"
