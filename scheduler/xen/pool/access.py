"""The `AccessVerbs` of one Xen pool."""

from __future__ import annotations

from scheduler.drivers.access import AccessVerbs, KnownHosts
from scheduler.xen.api.session import PoolSession
from scheduler.xen.pool.follower import Follower


class Access:
    """Hands trust and logins to the session, and has the follower try them at once."""

    def __init__(self, session: PoolSession, follower: Follower) -> None:
        self._session = session
        self._follower = follower

    @property
    def known(self) -> KnownHosts:
        return self._session.trust.known

    def remember(self, known: KnownHosts) -> None:
        self._session.remember(known)
        self._follower.try_again()

    def switch_to(self, other: AccessVerbs) -> None:
        assert isinstance(other, Access)
        self._session.switch_to(other._session)
        self._follower.try_again()
