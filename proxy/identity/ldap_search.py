"""Searches of an LDAP server, and which of our groups a user is in. Everything here blocks.

Problem: servers limit the entries of one search, and a `cn` is not unique. Whoever may create a group anywhere under the
base could name it after one that has a role.

Idea: a group is its DN. A short name stands for all groups with that `cn`, and a user must be in each. A user's groups are
read in pages (RFC 2696). OpenLDAP limits the total of all pages too, so beyond a limit each of our groups is asked about
by itself.

Members are matched by the server and never read, so Active Directory's ranges of 1,500 values do not arise.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Any, Final, TypeAlias

import ldap3
import structlog
from ldap3.core import results
from ldap3.core.exceptions import LDAPException
from ldap3.utils.conv import escape_filter_chars
from ldap3.utils.dn import parse_dn

log = structlog.get_logger("proxy.identity.ldap")

TIMEOUT_S: Final = 10
PAGE_SIZE: Final = 250
"""Below the default limits of OpenLDAP (500) and Active Directory (1,000)."""
PAGES_MAX: Final = 400
_PAGED_RESULTS: Final = "1.2.840.113556.1.4.319"
_LIMITS: Final = (
    results.RESULT_SIZE_LIMIT_EXCEEDED,
    results.RESULT_TIME_LIMIT_EXCEEDED,
    results.RESULT_ADMIN_LIMIT_EXCEEDED,
)
_IS_GROUP: Final = (
    "(|(member=*)(uniqueMember=*)(memberUid=*)"
    "(objectClass=groupOfNames)(objectClass=groupOfUniqueNames)(objectClass=posixGroup)(objectClass=group))"
)
"""The classes find a group that has no members now."""

DnKey: TypeAlias = tuple[tuple[str, str, str], ...]
"""Attribute, value and following separator of each part of a DN, equal for all its spellings."""


class SearchFailed(LDAPException):  # type: ignore[misc]  # ldap3 has no types
    """The server ended a search with this result code."""

    def __init__(self, base: str, code: int) -> None:
        super().__init__(f"the search in {base} failed: {results.RESULT_CODES.get(code, code)}")
        self.code = code


def search(connection: Any, base: str, condition: str, attributes: list[str], **options: Any) -> list[Any]:
    """The entries of one request. Raises LDAPException."""
    connection.search(base, condition, attributes=attributes, time_limit=TIMEOUT_S, **options)
    if connection.result["result"]:
        raise SearchFailed(base, connection.result["result"])
    return [one for one in connection.response if one["type"] == "searchResEntry"]


def search_pages(connection: Any, base: str, condition: str, attributes: list[str]) -> list[Any]:
    """The entries of all pages. A server that knows no paging sends them as one."""
    found, cookie = [], None
    for _ in range(PAGES_MAX):
        found += search(connection, base, condition, attributes, paged_size=PAGE_SIZE, paged_cookie=cookie)
        cookie = connection.result.get("controls", {}).get(_PAGED_RESULTS, {}).get("value", {}).get("cookie")
        if not cookie:
            return found
    raise SearchFailed(base, results.RESULT_SIZE_LIMIT_EXCEEDED)


def values(found: Any, attribute: str) -> list[str]:
    """An entry's values of an attribute."""
    return [value.decode(errors="replace") for value in found["raw_attributes"].get(attribute) or ()]


def dn_key(dn: str) -> DnKey:
    """Return a DN without differences of case, escapes and spaces around commas. Empty if it is no DN."""
    return tuple((name.lower(), _unescaped(value).lower(), after) for name, value, after in _parts(dn))


def _parts(dn: str) -> list[tuple[str, str, str]]:
    try:
        return list(parse_dn(dn, escape=True, strip=True))
    except (LDAPException, IndexError):  # ldap3 fails with the latter on some empty parts
        return []


def _unescaped(value: str) -> str:
    def plain(escape: re.Match[bytes]) -> bytes:
        return bytes.fromhex(escape[1].decode()) if len(escape[1]) == 2 else escape[1]

    return re.sub(rb"\\([0-9a-fA-F]{2}|.)", plain, value.encode()).decode(errors="surrogateescape")


class GroupFinder:
    """Finds users' groups under `base`, among the DNs and short names in `wanted`. With None, it finds every `cn`."""

    def __init__(self, connection: Any, base: str, wanted: Collection[str] | None) -> None:
        self._connection = connection
        self._base = base
        self._wanted = wanted
        self._keys = {name: key for name in wanted or () if len(key := dn_key(name)) > 1}
        self._namesakes: dict[str, list[str]] = {}

    def groups_of(self, dn: str, uid: str) -> tuple[str, ...]:
        """The names of a user's groups. Raises LDAPException."""
        if not self._base:
            return ()
        dn, uid = escape_filter_chars(dn), escape_filter_chars(uid)
        groups = self._matching(f"(|(member={dn})(uniqueMember={dn})(memberUid={uid}))")
        names = [name for group in groups for name in values(group, "cn")]
        if self._wanted is None:
            return tuple(names)
        dns, short = {group["dn"] for group in groups}, {name.lower() for name in names}
        keys = set(map(dn_key, dns))

        def is_member(name: str) -> bool:
            if name in self._keys:
                return self._keys[name] in keys
            return name.lower() in short and bool(named := self._named(name)) and dns.issuperset(named)

        return tuple(filter(is_member, self._wanted))

    def _matching(self, condition: str) -> list[Any]:
        """The groups that match, or at least the wanted ones among them."""
        try:
            return search_pages(self._connection, self._base, condition, ["cn"])
        except SearchFailed as error:
            if error.code not in _LIMITS:
                raise
            if self._wanted is None:
                return search(self._connection, self._base, condition, ["cn"])
        base = dn_key(self._base)
        dns = [name for name, key in self._keys.items() if key[-len(base) :] == base]
        dns += [dn for name in self._wanted if name not in self._keys for dn in self._named(name)]
        return [group for dn in dns for group in self._entry(dn, condition)]

    def _entry(self, dn: str, condition: str) -> list[Any]:
        tidy = "".join(f"{name}={value}{after}" for name, value, after in _parts(dn))
        try:
            return search(self._connection, tidy or dn, condition, ["cn"], search_scope=ldap3.BASE)
        except SearchFailed as error:
            if error.code not in (results.RESULT_NO_SUCH_OBJECT, results.RESULT_INVALID_DN_SYNTAX):
                raise
            return []

    def _named(self, name: str) -> list[str]:
        """The DNs of the groups with a `cn`. None if there are too many to list, so that the name gives no role."""
        if name not in self._namesakes:
            condition = f"(&(cn={escape_filter_chars(name)}){_IS_GROUP})"
            try:
                dns = sorted(one["dn"] for one in search(self._connection, self._base, condition, ["cn"]))
            except SearchFailed as error:
                if error.code != results.RESULT_SIZE_LIMIT_EXCEEDED:
                    raise
                dns = []
            if len(dns) > 1:
                log.warning("several LDAP groups have this name; give --ldap-group a DN", name=name, groups=dns[:5])
            self._namesakes[name] = dns
        return self._namesakes[name]
