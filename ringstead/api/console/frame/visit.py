"""One request as a handler gets it: who asks, in which project, and what they sent (see `Inputs`)."""

from __future__ import annotations

import hmac
from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, TypeVar, cast

from starlette.requests import Request

from proxy.access.authorization import RequestFacts, Who
from proxy.identity.users import User
from proxy.s3.facts import RELAYED
from ringstead.api.console.frame.inputs import Inputs
from ringstead.api.console.frame.sessions import Session, Sessions
from ringstead.api.console.frame.view import ROOT, Refused
from ringstead.api.core import rights
from ringstead.api.core.backend import Backend
from ringstead.api.forwarding import LOCAL_PAGES, NO_CONTROLLER
from scheduler.requests.base import Request as Operation
from scheduler.requests.base import Resource

T = TypeVar("T")


class Visit(Inputs):
    """One request to the console, with its user and inputs.

    Where query and form have the same name, the query counts: that is what the audit log records.
    """

    def __init__(self, request: Request, backend: Backend, shared: dict[Any, Any]) -> None:
        super().__init__()
        self.request = request
        self.backend = backend
        self._shared = shared
        self.path: str = request.scope["path"].removeprefix(ROOT)
        self.query: dict[str, str] = {}
        self.authenticated: User | None = None
        self.session: Session | None = None
        """A handler that replaces it changes the cookie."""

    def set_query(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Take the query's parameters; of repeated ones the last."""
        self.query = dict(pairs)
        self.extend(self.query.items())

    def shared(self, make: Callable[[Backend], T]) -> T:
        """What `make` gave when it was first asked for: state that outlives a request."""
        if make not in self._shared:
            self._shared[make] = make(self.backend)
        return cast("T", self._shared[make])

    @property
    def sessions(self) -> Sessions:
        return self.shared(Sessions)

    @property
    def signed_in(self) -> bool:
        return self.authenticated is not None

    @property
    def user(self) -> User:
        """Who asks, with their role in the present project."""
        if self.authenticated is None:
            raise Refused("Sign in first.", 401)
        return self.authenticated

    def issue_token(self, user: User, life_s: int | None = None) -> str:
        """Return a token that ends no later than the cluster key of this session's. See `Identity.issue_token`."""
        if self.session is None:
            raise Refused("Sign in first.", 401)
        return self.backend.identity.issue_token(user, life_s, parent=self.session.token)[0]

    @property
    def project(self) -> str:
        return self.user.project

    @property
    def client(self) -> str:
        """The visitor's IP address."""
        return self.request.client.host if self.request.client else ""

    @property
    def tls_version(self) -> str:
        """The TLS version of the visitor's connection, such as "1.3"; empty if it is not known."""
        return str(self.request.scope.get("tls_version", ""))

    @property
    def who(self) -> Who:
        """The visitor, as `proxy.access` sees them."""
        facts = RequestFacts(self.client, self.request.url.is_secure, {}, {}, self.tls_version, RELAYED)
        return Who(self.user, facts=facts)

    @property
    def csrf_token(self) -> str:
        """The token that requests must send in a header.

        Before signing in it is no secret, but only our own pages can send the header.
        """
        return "none" if self.session is None else self.sessions.csrf_token(self.session, self.project)

    def accepts_csrf_token(self, shown: str) -> bool:
        """Whether a page of this session and project has sent the token."""
        if self.session is None:
            return shown == self.csrf_token
        tokens = self.sessions.accepted_csrf_tokens(self.session, self.project)
        return any(hmac.compare_digest(shown.encode(), token.encode()) for token in tokens)

    @property
    def admin(self) -> bool:
        return rights.is_admin(self.user)

    @property
    def may_write(self) -> bool:
        """Whether the user is more than a reader. What an IAM user may change, their policies decide."""
        return self.user.iam is not None or rights.is_member(self.user)

    @cached_property
    def links_to_cloud(self) -> bool:
        """Whether the cloud's pages are offered. A node's own pages link to them, though they are served elsewhere."""
        is_local = self.request.scope["path"].startswith(LOCAL_PAGES)
        return self.backend.has_cloud() if is_local else self.backend.cloud is not None

    def may(self, action: str, *, in_project: bool = True) -> bool:
        """Whether there is a cloud, and it allows them an action such as `server.delete`."""
        resource = Resource(action.partition(".")[0], "", self.project if in_project else "")
        return self.links_to_cloud and rights.may(rights.caller_of(self.user), action, resource)

    async def ask(self, operation: Operation[T]) -> T:
        """Have the cloud service carry out an operation for them. Raises ServiceError."""
        if self.backend.cloud is None:
            if self.backend.has_cloud():
                raise Refused(NO_CONTROLLER, 503)
            raise Refused("No controller runs here, so there are no servers, volumes or networks.", 404)
        return await self.backend.cloud.ask(rights.caller_of(self.user), operation)
