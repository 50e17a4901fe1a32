"""Users of an LDAP server, in the domain `ldap`.

Problem: every request needs its user, and must not wait for LDAP or fail with it.

Idea: LDAP is asked for the password at login. The user then gets an ordinary record without a password, which holds their
roles, groups and keys. `run` compares these records with the server every minute, so somebody who has left loses tokens
and access keys without logging in again.

Invariants:
- An empty password is never sent: servers take it for an anonymous bind and answer "success" (RFC 4513, section 5.1.2).
- Only a successful search without a result marks a user as missing. A search that fails changes nothing, and holds up no
  other user.
- Certificates are verified, and referrals are not followed.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar

import ldap3
import structlog
import trio
from ldap3.core.exceptions import LDAPException
from ldap3.utils.conv import escape_filter_chars

from proxy.identity.identity import Identity
from proxy.identity.ldap_search import TIMEOUT_S, GroupFinder, search, values
from proxy.identity.members import Members
from proxy.identity.passwords import PASSWORD_WAITERS_MAX
from proxy.identity.profiles import LDAP_DOMAIN, Profile
from proxy.identity.projects import Projects
from proxy.identity.users import (
    Conflict,
    IdentityBusy,
    IdentityError,
    UnknownUser,
    UserRecord,
    domain_home,
    is_name,
    with_profile,
)
from proxy.store.model import StoreError, Unavailable
from ringstead_common.tls import client_context

log = structlog.get_logger("proxy.identity.ldap")

T = TypeVar("T")
SYNC_S: Final = 60.0
_CONNECTIONS_MAX: Final = 4
_PREFIX: Final = f"{domain_home(LDAP_DOMAIN)}:"


class LdapEntry(NamedTuple):
    """What the server knows of a user."""

    dn: str
    email: str
    groups: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class LdapServer:
    """The fields are the `ldap_` settings of the HTTP service. Methods block, and raise LDAPException and OSError."""

    url: str
    start_tls: bool
    ca_file: Path | None
    bind_dn: str
    bind_password: str = field(repr=False)
    user_base: str
    user_filter: str
    name_attribute: str
    group_base: str

    def authenticate(self, name: str, password: str, groups: Collection[str] | None = None) -> LdapEntry | None:
        """The user, if the password is theirs. `groups` is as in `look_up`."""
        entry = self.look_up([name], groups)[name] if password else None
        if entry is None:
            return None
        with self._connect(entry.dn, password) as connection:
            return entry if connection.bind() else None

    def look_up(self, names: list[str], groups: Collection[str] | None = None) -> dict[str, LdapEntry | None]:
        """Users by their names in lower case. `groups` are the DNs and short names to ask about; None: every `cn`."""
        entries, failures = self.look_up_each(names, groups)
        if failures:
            raise failures[0]
        return entries

    def look_up_each(
        self, names: list[str], groups: Collection[str] | None
    ) -> tuple[dict[str, LdapEntry | None], list[Exception]]:
        """Look the users up like `look_up`, but only leave out one whose search fails. Also returns these failures."""
        entries: dict[str, LdapEntry | None] = {}
        failures: list[Exception] = []
        with self._connect(self.bind_dn, self.bind_password) as connection:
            if not connection.bind():
                raise LDAPException(f"the bind as ldap_bind_dn was refused: {connection.result['description']}")
            users = {}
            for name in names:  # all users first: a search for groups that breaks the connection must hide no departure
                with _noting(failures):
                    if user := self._user(connection, name):
                        users[name] = user
                    else:
                        entries[name] = None
            finder = GroupFinder(connection, self.group_base, groups)
            for name, (user, spelling) in users.items():
                with _noting(failures):
                    email = min(values(user, "mail"), default="")
                    entries[name] = LdapEntry(user["dn"], email, finder.groups_of(user["dn"], spelling))
        return entries, failures

    def _user(self, connection: Any, name: str) -> tuple[Any, str] | None:
        """The user's entry, and their name as the server spells it."""
        condition = f"(&{self.user_filter}({self.name_attribute}={escape_filter_chars(name)}))"
        found = search(connection, self.user_base, condition, [self.name_attribute, "mail"])
        # Servers also match other Unicode spellings. Each would get a record of its own, which nobody has disabled.
        spelling = min(values(found[0], self.name_attribute), key=str.lower, default="") if len(found) == 1 else ""
        return (found[0], spelling) if spelling.lower() == name else None

    @contextmanager
    def _connect(self, dn: str, password: str) -> Iterator[Any]:
        server = ldap3.Server(self.url, tls=_Tls(self.ca_file), get_info=ldap3.NONE, connect_timeout=TIMEOUT_S)
        secret = password.encode(errors="replace") or None  # ldap3 would normalize text
        connection = ldap3.Connection(server, dn or None, secret, auto_referrals=False, receive_timeout=TIMEOUT_S)
        try:
            connection.open()
            if self.start_tls and not server.ssl and not connection.start_tls():
                raise LDAPException("the server does not offer StartTLS")
            yield connection
        finally:
            with suppress(LDAPException, OSError):
                connection.unbind()


class _Tls(ldap3.Tls):  # type: ignore[misc]
    """Lets OpenSSL check the server's name. From Python 3.12 on, ldap3's own check refuses every IP address."""

    def __init__(self, ca_file: Path | None) -> None:
        super().__init__(validate=ssl.CERT_REQUIRED, ca_certs_file=ca_file and str(ca_file))

    def wrap_socket(self, connection: Any, do_handshake: bool = True) -> None:
        """Begin TLS on the connection. The name also goes out as SNI, by which a load balancer chooses its certificate."""
        context = client_context(ca_file=self.ca_certs_file)
        connection.socket = context.wrap_socket(connection.socket, server_hostname=connection.server.host)


@contextmanager
def _noting(failures: list[Exception]) -> Iterator[None]:
    try:
        yield
    except (LDAPException, OSError) as error:
        failures.append(error)


class LdapUsers:
    """Keeps the records of the domain `ldap` in step with a server."""

    def __init__(self, identity: Identity, server: LdapServer) -> None:
        self._identity = identity
        self._server = server
        self._threads = trio.CapacityLimiter(_CONNECTIONS_MAX)

    async def authenticate(self, name: str, password: str) -> UserRecord | None:
        """See `logins.ExternalUsers`. Raises IdentityBusy, Unavailable."""
        name = name.lower()
        if not is_name(name):
            return None
        groups = await self._group_names()
        entry = await self._ask(lambda: self._server.authenticate(name, password, groups))
        if entry is None:
            return None
        if await self._identity.users.find(_PREFIX + name) is None:
            await self._create_domain()
            with suppress(Conflict):  # another login was quicker
                await Members(self._identity).create_user(name, Profile(domain=LDAP_DOMAIN))
        return await self._update(await self._identity.users.read(_PREFIX + name), entry)

    async def run(self) -> None:
        """Call `sync` until cancelled."""
        while True:
            try:
                await self.sync()
            except (StoreError, IdentityError) as error:
                log.warning("LDAP users were not updated", reason=str(error))
            await trio.sleep(SYNC_S)

    async def sync(self) -> None:
        """Update the groups of all known users, and shut out those who are gone."""
        await self._create_domain()
        records = await self._identity.users.all(_PREFIX)
        names, groups = [record.user.name for record in records], await self._group_names()
        entries, failures = await self._ask(lambda: self._server.look_up_each(names, groups))
        for record in records:
            if record.user.name in entries:
                with suppress(UnknownUser):
                    await self._update(record, entries[record.user.name])
        if failures:
            raise self._unavailable(failures[0]) from failures[0]

    async def _group_names(self) -> list[str]:
        registry = await self._identity.registry(fresh=True)
        return [group.name for group in registry.groups.values() if group.domain == LDAP_DOMAIN]

    async def _create_domain(self) -> None:
        with suppress(Conflict):
            await Projects(self._identity).create_domain(LDAP_DOMAIN, "Users of the LDAP server")

    async def _update(self, record: UserRecord, entry: LdapEntry | None) -> UserRecord:
        registry = await self._identity.registry(fresh=True)

        def change(old: UserRecord) -> UserRecord:
            if entry is None:
                return with_profile(old, missing=True)
            local = [one for one in map(registry.groups.get, old.profile.groups) if one and one.domain != LDAP_DOMAIN]
            groups = filter(None, [*local, *(registry.group_named(name, LDAP_DOMAIN) for name in entry.groups)])
            new = replace(old, user=replace(old.user, email=entry.email))
            return with_profile(new, missing=False, groups=tuple(sorted({group.id for group in groups})))

        return (
            record if change(record) == record else await self._identity.change_profile(record.user.full_name, change)
        )

    async def _ask(self, question: Callable[[], T]) -> T:
        if self._threads.statistics().tasks_waiting >= PASSWORD_WAITERS_MAX:
            raise IdentityBusy("too many passwords are being checked; try again in a second")
        try:
            return await trio.to_thread.run_sync(question, limiter=self._threads, abandon_on_cancel=True)
        except (LDAPException, OSError) as error:
            raise self._unavailable(error) from error

    def _unavailable(self, error: Exception) -> Unavailable:
        log.error("the LDAP server can't be used", url=self._server.url, reason=str(error))
        return Unavailable("the LDAP server can't be used; the service's log says why")
