"""Messages about sessions: login and logout. The checks that every other message begins with are in `dispatch`."""

from __future__ import annotations

import functools
import hmac
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from scheduler.xensim.model.database import Row
from scheduler.xensim.model.failure import Failure
from scheduler.xensim.model.generic import generic_names
from scheduler.xensim.model.messages import MESSAGES, check_count
from scheduler.xensim.model.pool import Account, Pool
from scheduler.xensim.model.roles import HTTP_ACTIONS, roles_for

SESSIONS_MAX: Final = 1000
"""Sessions of one user; the one that was idle longest goes when there are more, as in a real pool."""


def log_in(pool: Pool, host: Row, user: str, password: str, originator: str = "") -> Row:
    """A session. Raises Failure HOST_IS_SLAVE with the master's address, or SESSION_AUTHENTICATION_FAILED."""
    if pool.master is not host:
        raise Failure("HOST_IS_SLAVE", pool.master["address"])
    return open_session(pool, host, originator, check_password(pool, user, password))


def check_password(pool: Pool, user: str, password: str) -> Account:
    """Whose login this is. Raises Failure SESSION_AUTHENTICATION_FAILED."""
    account = pool.users.get(user, pool.account)
    same_user = hmac.compare_digest(user.encode(), account.user.encode())
    same_password = hmac.compare_digest(password.encode(), account.password.encode())
    if not (same_user and same_password):
        raise Failure("SESSION_AUTHENTICATION_FAILED", user, "Authentication failure")
    return account


@functools.cache
def _permissions(role: str) -> tuple[str, ...]:
    """What a role may do, in lower case as `session.rbac_permissions` lists it."""
    names = {*SESSION_METHODS, *generic_names(), *MESSAGES, *HTTP_ACTIONS}
    return tuple(sorted(name.lower() for name in names if role in roles_for(name)))


def open_session(pool: Pool, host: Row, originator: str, account: Account | None = None) -> Row:
    """A session for somebody whose right to it is established; without `account`, the superuser's."""
    account = account or pool.account
    sessions = pool.database.rows("session")
    if len(sessions) >= SESSIONS_MAX:
        pool.database.remove(min(sessions, key=lambda session: session["last_active"]))
    return pool.database.add(
        "session",
        this_host=host.ref,
        last_active=pool.now(),
        validation_time=pool.now(),
        is_local_superuser=account.role is None,
        rbac_permissions=_permissions(account.role) if account.role else (),
        auth_user_name=account.user,
        originator=originator,
        pool=False,
    )


def find_session(pool: Pool, reference: str) -> Row:
    """A session by its reference, noted as used now. Raises Failure SESSION_INVALID."""
    session = pool.database.find("session", reference)
    if session is None:
        raise Failure("SESSION_INVALID", reference)
    pool.database.set(session, last_active=pool.now())
    return session


def _log_in(pool: Pool, host: Row, method: str, arguments: Sequence[Any]) -> str:
    check_count(method, arguments, 2, 4)
    user, password = str(arguments[0]), str(arguments[1])
    return log_in(pool, host, user, password, originator=str(arguments[3]) if len(arguments) > 3 else "").ref


def _log_in_locally(pool: Pool, host: Row, method: str, arguments: Sequence[Any]) -> str:
    check_count(method, arguments, 2, 2)
    if check_password(pool, str(arguments[0]), str(arguments[1])).role is not None:  # hosts know only local users
        raise Failure("SESSION_AUTHENTICATION_FAILED", str(arguments[0]), "Authentication failure")
    return open_session(pool, host, "local").ref


def _log_out(pool: Pool, host: Row, method: str, arguments: Sequence[Any]) -> str:
    check_count(method, arguments, 1, 1)
    session = find_session(pool, str(arguments[0]))
    pool.listeners.pop(session.ref, None)
    pool.database.remove(session)
    return ""


SESSION_METHODS: Final[Mapping[str, Callable[[Pool, Row, str, Sequence[Any]], str]]] = {
    "session.login_with_password": _log_in,
    "session.slave_local_login_with_password": _log_in_locally,
    "session.logout": _log_out,
    "session.local_logout": _log_out,
}
"""Served by any host, also without a session: (pool, host, method, arguments) to an answer."""
