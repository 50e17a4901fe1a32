"""The way of every request: session, CSRF check, the route's rule, its handler, the audit log, the answer's headers.

Invariants:
- No handler runs before its rule has allowed the visitor.
- Only POST changes anything, and only with the session's CSRF token, from the console's own origin.
- Every action of a signed-in visitor is recorded, whether it was done, denied or failed. Form values are not, since they
  may be secret.
- Pages are not compressed: they hold the CSRF token beside text that others choose (BREACH).
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final
from urllib.parse import urlsplit

import structlog
import trio
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.types import Receive, Scope, Send

from proxy.audit.log import AuditEntry
from proxy.iam.protocol import IamError
from proxy.identity.users import IdentityError
from proxy.s3.errors import S3Error
from proxy.sites.errors import NotPermitted, SiteError
from proxy.sites.remote_fields import FieldInvalid
from proxy.store.model import StoreError
from ringstead.api.console.frame import assets
from ringstead.api.console.frame.inputs import cookie_value, decode
from ringstead.api.console.frame.render import Renderer, environment, visible
from ringstead.api.console.frame.routes import Answer, Route
from ringstead.api.console.frame.sessions import RENEW_S
from ringstead.api.console.frame.view import ROOT, Button, Done, Form, Notice, Page, Refused, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.backend import Backend
from ringstead.api.core.call import BODY_BYTES_MAX, SIGN_IN_BYTES_MAX, json_response, read_body
from ringstead.api.core.errors import api_error
from ringstead.api.forwarding import NO_CONTROLLER
from ringstead.errors import ClusterDown, RingsteadError
from scheduler.parsing.parser_pool import run_linear_parser
from storage_node.http_phrases import phrase_of

log = structlog.get_logger("ringstead.console")

_METHODS: Final = {"page": ("GET", "HEAD"), "action": ("GET", "POST"), "query": ("POST",)}
_ORIGIN: Final = re.compile(r"(?:http|ws)s?://[\w.:\[\]-]+", re.ASCII)


def content_security_policy(origins: Sequence[str] = ()) -> str:
    """Code and styles from the console's own files only. `origins` may be connected to, and supply media."""
    sources = " ".join(["'self'", *(found[0] for found in map(_ORIGIN.match, origins) if found)])
    return (
        f"default-src 'none'; script-src 'self'; style-src 'self'; connect-src {sources}; img-src {sources} data:; "
        f"media-src {sources}; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )


_HEADERS: Final = {
    "Content-Security-Policy": content_security_policy(),
    "Cache-Control": "no-store",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}


Finish = Callable[[Visit, Mapping[str, Route], Page], Awaitable[Page]]


async def _unchanged(visit: Visit, routes: Mapping[str, Route], page: Page) -> Page:
    return page


class ConsoleApp:
    """The console of one cluster, as an ASGI application. Each page of a handler passes through `finish`."""

    def __init__(self, backend: Backend, routes: Iterable[Route], finish: Finish = _unchanged) -> None:
        self._backend = backend
        self._finish = finish
        self._all = {one.path: one for one in routes}
        self._without_cloud = {path: one for path, one in self._all.items() if not one.rule.needs_cloud}
        self._shared: dict[Any, Any] = {}
        for name in ("page.html", "parts.html"):  # so that the first visitor does not wait for the compiler
            environment().get_template(name)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        if scope["path"].startswith(assets.PREFIX):
            response = assets.asset(request)
        else:
            visit, began_s = Visit(request, self._backend, self._shared), trio.current_time()
            response = await self._respond(visit)
            if visit.signed_in and request.method == "GET":
                response.headers["Server-Timing"] = f"page;dur={1000 * (trio.current_time() - began_s):.0f}"
        for name, value in _HEADERS.items():
            response.headers.setdefault(name, value)
        await response(scope, receive, send)

    def _routes(self, visit: Visit) -> dict[str, Route]:
        return self._all if visit.links_to_cloud else self._without_cloud

    async def _respond(self, visit: Visit) -> Response:
        request, before = visit.request, None
        try:
            cookie = cookie_value(";".join(request.headers.getlist("cookie")), _cookie_name(visit))
            if resumed := await visit.sessions.resume(cookie):
                before, visit.authenticated = resumed
                now_s = self._backend.clock()
                active = "x-background" not in request.headers and now_s > before.active_s + RENEW_S
                visit.session = replace(before, active_s=now_s) if active else before
            visit.set_query(decode(request.scope["query_string"]))
            response = await self._dispatch(visit)
        except Exception as error:
            response = self._refusal(visit, explained(error))
        if visit.session != before:
            _set_cookie(visit, response)
        return response

    async def _dispatch(self, visit: Visit) -> Response:
        route, method = self._routes(visit).get(visit.path), visit.request.method
        if route is None:
            if visit.path in self._all and self._backend.has_cloud():
                raise Refused(NO_CONTROLLER, 503)
            raise Refused("There is no such page.", 404)
        if method not in _METHODS[route.kind]:
            return Response(status_code=405, headers={"Allow": ", ".join(_METHODS[route.kind])})
        if not visit.signed_in and not route.allows(visit):
            raise Refused("Sign in first.", 401)
        if method == "POST":
            _check_origin(visit)
            if not route.takes_file and route.allows(visit):
                visit.extend(await _form_fields(visit))
            if route.kind == "action":
                return self._response(visit, await _audited(route, visit))
        if route.kind == "action":
            _check_rule(route, visit)
            form = await route.form(visit) if callable(route.form) else route.form or Form()
            return json_response(
                {"html": Renderer(self._routes(visit), visit).render("form.html", route=route, form=form)}
            )
        if route.audited:
            answer = await _audited(route, visit)
        else:
            _check_rule(route, visit)
            answer = await route.handler(visit)
        if isinstance(answer, Page):
            answer = await self._finish(visit, self._all, answer)
        return self._response(visit, answer)

    def _response(self, visit: Visit, answer: Answer, status: int = 200) -> Response:
        if isinstance(answer, Response):
            return answer
        if isinstance(answer, Mapping):
            return json_response(answer)
        if isinstance(answer, Page):
            html = Renderer(self._routes(visit), visit, answer).render("page.html").encode(errors="replace")
            return HTMLResponse(html, status, {"Content-Security-Policy": content_security_policy(answer.origins)})
        blocks = answer.show if isinstance(answer, Done) else answer
        content: dict[str, object] = {
            "html": Renderer(self._routes(visit), visit).render("blocks.html", blocks=blocks).strip()
        }
        if isinstance(answer, Done):
            content |= {**answer.data, "message": visible(answer.message), "go": answer.go, "task_id": answer.task_id}
        return json_response(content)

    def _refusal(self, visit: Visit, refused: Refused) -> Response:
        if visit.request.method == "POST" or visit.request.headers.get("accept") == "application/json":
            return json_response({"error": visible(str(refused), keep="\n"), "field": refused.field}, refused.status)
        if refused.status == 401 and not visit.signed_in:
            wanted = "" if visit.path == "/" else url(visit.path, visit.query)
            return RedirectResponse(url("/sign-in", {"next": wanted}), 303)
        notice = Notice(str(refused), "bad", buttons=[Button("/")])
        page = Page(phrase_of(refused.status).capitalize(), [notice], live=False)
        return self._response(visit, page, refused.status)


def explained(error: Exception) -> Refused:
    """A failure as the visitor is told of it. A defect is logged."""
    if isinstance(error, ExceptionGroup):
        return explained(error.exceptions[0])
    if isinstance(error, Refused):
        return error
    if known := api_error(error):
        return Refused(str(known), known.status)
    if isinstance(error, IamError | S3Error):
        return Refused(error.message, error.status)
    if isinstance(error, SiteError):
        field = error.field if isinstance(error, FieldInvalid) else ""
        return Refused(f"Not done: {error}.", 403 if isinstance(error, NotPermitted) else 400, field=field)
    if isinstance(error, RingsteadError | IdentityError | StoreError | ClientDisconnect):
        return Refused(str(error) or type(error).__name__, 503 if isinstance(error, ClusterDown) else 409)
    log.error("a page failed", exc_info=error)
    return Refused("This is a defect in Ringstead. The service's log has the details.", 500)


async def _form_fields(visit: Visit) -> list[tuple[str, str]]:
    """Read the body. Decoding it takes half a microsecond for each percent sign."""
    form = await read_body(visit.request, BODY_BYTES_MAX if visit.signed_in else SIGN_IN_BYTES_MAX)
    project = visit.project if visit.signed_in else ""
    return await run_linear_parser(decode, form, size_bytes=len(form), project=project, what="the form")


async def _audited(route: Route, visit: Visit) -> Answer:
    """Run a route and record it. Attempts to sign in that the rate limit refuses would only flood the log."""
    status, message = 499, "The connection was closed before the outcome was known."
    try:
        _check_rule(route, visit)
        done = await route.handler(visit)
        status, message = 200, done.message if isinstance(done, Done) else ""
        return done
    except Exception as error:
        refused = explained(error)
        status, message = refused.status, str(refused)
        raise refused from None
    finally:
        if visit.signed_in or status == 403:
            entry = AuditEntry(
                time_s=visit.backend.clock(),
                user=visit.user.full_name if visit.signed_in else visit.text("user", ""),
                project=visit.project if visit.signed_in else "",
                client=visit.client,
                action=route.path[1:],
                target=" ".join(visit.query.values()),
                status=status,
                message=message,
            )
            await visit.backend.audit.record(entry)


def _check_rule(route: Route, visit: Visit) -> None:
    if not route.allows(visit):
        raise Refused(f"Your role in project {visit.project} does not allow this.", 403)


def _check_origin(visit: Visit) -> None:
    """Browsers send Sec-Fetch-Site to HTTPS and localhost only, and Origin with every POST."""
    headers = visit.request.headers
    if "sec-fetch-site" in headers:
        own = headers["sec-fetch-site"] == "same-origin"
    else:
        hosts = (headers.get("host"), urlsplit(visit.backend.url(visit.request)).netloc)
        own = "origin" not in headers or headers["origin"].partition("://")[2] in hosts
    if not own:
        raise Refused("This request comes from another site.", 403)
    if not visit.accepts_csrf_token(headers.get("x-csrf-token", "")):
        raise Refused("This page belongs to another session or project. Reload it.", 403)


def _is_secure(visit: Visit) -> bool:
    return visit.backend.url(visit.request).startswith("https:")


def _cookie_name(visit: Visit) -> str:
    """Return the session cookie's name. With the prefix __Host-, no bucket's website on a neighbouring domain can set it."""
    prefix = "__Host-" if _is_secure(visit) else ""
    return prefix + visit.sessions.cookie_name


def _set_cookie(visit: Visit, response: Response) -> None:
    secure = _is_secure(visit)
    response.set_cookie(
        _cookie_name(visit),
        visit.sessions.cookie(visit.session) if visit.session else "",
        max_age=None if visit.session else 0,
        path="/" if secure else f"{ROOT}/",
        secure=secure,
        httponly=True,
        samesite="lax",
    )
