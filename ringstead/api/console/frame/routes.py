"""The console's routes. None can be declared without a rule that says who may use it.

    routes = Routes()

    @routes.page("/hosts", "Hosts", cloud("host.list"), menu=Menu("Virtualization", "cpu-chip", 30))
    async def hosts(visit: Visit) -> Page: ...

    @routes.action("/hosts/disable", "Disable", cloud("host.disable"), bulk=True)
    async def disable(visit: Visit) -> Done: ...

An action handles one item. For a selection the browser asks for the form once and posts it once per item, so each item has
its own check, outcome and line in the audit log.

Invariant: the rule that hides a button is the rule that refuses its request.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias, TypeVar

from starlette.responses import Response

from ringstead.api.console.frame.view import Block, Done, Form, Page
from ringstead.api.console.frame.visit import Visit

Answer: TypeAlias = Page | Done | Response | Sequence[Block] | Mapping[str, object]
Handler: TypeAlias = Callable[[Visit], Awaitable[Answer]]
FormSource: TypeAlias = Form | Callable[[Visit], Awaitable[Form]]
P = TypeVar("P", bound=Callable[[Visit], Awaitable[Page | Response]])
A = TypeVar("A", bound=Callable[[Visit], Awaitable[Done]])
H = TypeVar("H", bound=Handler)

Group: TypeAlias = Literal[
    "", "Storage", "Compute", "Network", "Cluster", "Object store", "Virtualization", "Administration"
]


@dataclass(frozen=True, slots=True)
class Rule:
    """Who may use a route. Except for PUBLIC it is asked only about visitors who are signed in."""

    name: str
    allows: Callable[[Visit], bool]
    needs_cloud: bool = False


PUBLIC: Final = Rule("public", lambda visit: True)
SIGNED_IN: Final = Rule("signed in", lambda visit: True)
MEMBER: Final = Rule("member", lambda visit: visit.may_write)
"""Anyone but a reader. For storage the handler still has to ask `proxy.access` about the bucket."""
ADMIN: Final = Rule("admin", lambda visit: visit.admin)
CLOUD_ADMIN: Final = Rule("admin", ADMIN.allows, needs_cloud=True)
NOT_IAM: Final = Rule("not an IAM user", lambda visit: visit.user.iam is None)


def cloud(action: str, *, in_project: bool = True) -> Rule:
    """The users whom the cloud allows this action. A cluster without a cloud does not have the route."""
    return Rule(action, lambda visit: visit.may(action, in_project=in_project), needs_cloud=True)


@dataclass(frozen=True, slots=True)
class Menu:
    """A page's entry in the navigation. It is also highlighted for the paths below the page's."""

    group: Group
    icon: str
    order: int = 0


@dataclass(frozen=True, slots=True)
class Route:
    """One address below /console."""

    kind: Literal["page", "action", "query"]
    path: str
    title: str
    rule: Rule
    handler: Handler
    menu: Menu | None = None
    form: FormSource | None = None
    danger: bool = False
    bulk: bool = False
    takes_file: bool = False
    """The body is the form's file, which the handler streams. The other fields are in the query."""
    audited: bool = False
    """A page whose every request goes into the audit log, as those of actions do."""

    def allows(self, visit: Visit) -> bool:
        return self.rule is PUBLIC or (visit.signed_in and self.rule.allows(visit))


class Routes(list[Route]):
    def page(
        self, path: str, title: str, rule: Rule, *, menu: Menu | None = None, audited: bool = False
    ) -> Callable[[P], P]:
        """GET: a page, or any response, such as a download. It changes nothing."""

        def add(handler: P) -> P:
            self.append(Route("page", path, title, rule, handler, menu, audited=audited))
            return handler

        return add

    def action(
        self,
        path: str,
        title: str,
        rule: Rule,
        *,
        form: FormSource | None = None,
        danger: bool = False,
        bulk: bool = False,
        takes_file: bool = False,
    ) -> Callable[[A], A]:
        """POST: a change, recorded in the audit log. GET gives its form; without one it runs at a click."""
        asked = Form(intro="This can't be undone.") if danger and form is None else form

        def add(handler: A) -> A:
            self.append(Route("action", path, title, rule, handler, None, asked, danger, bulk, takes_file))
            return handler

        return add

    def query(self, path: str, rule: Rule, *, takes_file: bool = False) -> Callable[[H], H]:
        """POST that changes nothing: blocks for a form's preview, or a mapping that a script gets as JSON."""

        def add(handler: H) -> H:
            self.append(Route("query", path, "", rule, handler, takes_file=takes_file))
            return handler

        return add
