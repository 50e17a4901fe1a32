"""Signing in and out, and changing the project.

There is no half-open session: if a second factor is needed, the browser sends the password again with it. Passwords count
against the same rate limit as in the Identity API. Second factors have a limit per user, from whatever address.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Final

from starlette.responses import RedirectResponse, Response

from proxy.identity.console_profiles import ConsoleProfile
from proxy.identity.scopes import projects_of, scoped
from proxy.identity.users import BadCredentials, User
from proxy.store.model import InsufficientStorage, Unavailable
from ringstead.api.console.frame.routes import PUBLIC, SIGNED_IN, Routes
from ringstead.api.console.frame.view import Custom, Done, Field, Form, Page, Refused, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.security import codes
from ringstead.api.console.security.passkeys import Passkeys
from ringstead.api.core.backend import Backend

routes = Routes()

NAME_CHARS_MAX: Final = 256


@routes.page("/sign-in", "Sign in", PUBLIC)
async def sign_in_page(visit: Visit) -> Page | Response:
    if visit.signed_in:
        return RedirectResponse(_destination(visit), 303)
    fields = [
        Field("user", "User", required=True, autocomplete="username", help="Your name, or PROJECT:NAME."),
        Field("password", "Password", "password", required=True, autocomplete="current-password"),
        Field("next", "", "hidden", value=_destination(visit)),
    ]
    code = Field("code", "Code", autocomplete="one-time-code", help="From your authenticator app, or a recovery code.")
    return Page(
        "Sign in", [Custom("sign_in.html", {"fields": fields, "code": code})], live=False, scripts=["sign-in.js"]
    )


@routes.action("/session", "Sign in", PUBLIC)
async def sign_in(visit: Visit) -> Done:
    user = await by_password(visit, visit.text("user")[:NAME_CHARS_MAX])
    profile = await visit.sessions.profiles.get(user, fresh=True)
    if profile.has_second_factor:
        if not (visit.text("code", "") or visit.text("passkey", "")):
            return Done("A second factor is needed.", data={"challenge": Passkeys(visit, user).challenge(profile)})
        await _check_second_factor(visit, user, profile)
    elif not profile.generation:
        # While many devices are down, a stored profile can still be read, but a missing one can't be proved missing.
        with suppress(Unavailable, InsufficientStorage):
            await visit.sessions.profiles.change(user, lambda old: old if old.generation else old.signed_out())
            profile = profile.signed_out()
    visit.authenticated, visit.session = user, visit.sessions.begin(user, profile)
    message = "Signed in with a second factor" if profile.has_second_factor else "Signed in"
    return Done(message, go=_destination(visit))


async def by_password(visit: Visit, name: str) -> User:
    """The user with the form's password, in their default project or else their first. Raises Refused, IdentityError."""
    identity, password = visit.backend.identity, visit.exact("password")
    record = await identity.users.find(name) if ":" in name else None
    try:
        if record is not None and record.user.iam is not None:
            return await identity.by_password(name, password, visit.client)
        login = await visit.backend.logins.by_password(name, password, client=visit.client)
    except BadCredentials:
        raise Refused("Wrong user or password.", 403, field="password") from None
    registry = await identity.registry()
    user = login.user or scoped(login.record, registry, next(iter(projects_of(login.record, registry)), ""))
    if user is None:
        raise Refused("You have no role in any project. Ask an administrator for one.", 403)
    return user


async def _check_second_factor(visit: Visit, user: User, profile: ConsoleProfile) -> None:
    try:
        with visit.backend.identity.failures.attempt("", f"second factor of {user.full_name}"):
            await _use_up(visit, user, profile)
    except BadCredentials:
        with suppress(Unavailable, InsufficientStorage):
            await visit.sessions.profiles.change(user, lambda old: replace(old, wrong_codes=old.wrong_codes + 1))
        if profile.wrong_codes >= codes.WRONG_CODES_MAX:
            raise Refused("Too many wrong codes. Use a recovery code or a passkey.", 403, field="code") from None
        raise Refused("That code is wrong, or was used before.", 403, field="code") from None


async def _use_up(visit: Visit, user: User, profile: ConsoleProfile) -> None:
    """Record that the form's code or challenge is used. Raises BadCredentials.

    While the store takes no writes this process remembers it. That is not enough for recovery codes, which never expire.
    """

    def spend(before: ConsoleProfile) -> ConsoleProfile:
        if visit.text("passkey", ""):
            after = Passkeys(visit, user).spend(before)
        else:
            after = codes.spend(before, visit.text("code"), visit.backend.clock())
        if after is None:
            raise BadCredentials
        return replace(after, wrong_codes=0)

    used = visit.shared(_used_here)
    step, challenge_s = used.get(user.full_name, (0, 0.0))
    spent = spend(
        replace(profile, totp_step=max(profile.totp_step, step), challenge_s=max(profile.challenge_s, challenge_s))
    )
    used[user.full_name] = spent.totp_step, spent.challenge_s
    try:
        await visit.sessions.profiles.change(user, spend)
    except (Unavailable, InsufficientStorage):
        if spent.recovery_codes != profile.recovery_codes:
            raise


def _used_here(backend: Backend) -> dict[str, tuple[int, float]]:
    return {}


def _destination(visit: Visit) -> str:
    """The page that was asked for, if it is one of ours."""
    wanted = visit.text("next", "")
    return wanted if wanted.startswith(url("/")) and wanted.isprintable() else url("/")


@routes.action("/sign-out", "Sign out", SIGNED_IN)
async def sign_out(visit: Visit) -> Done:
    session, visit.session = visit.session, None
    assert session is not None
    await visit.sessions.end(session, visit.user)
    return Done("Signed out", go=url("/sign-in"))


async def _project_form(visit: Visit) -> Form:
    roles = {visit.project: "IAM user"} if visit.user.iam else await visit.backend.logins.projects(visit.user.full_name)
    choices = {name: f"{name} ({role})" for name, role in roles.items()}
    return Form([Field("project", "Project", "select", value=visit.project, choices=choices)])


@routes.action("/project", "Switch project", SIGNED_IN, form=_project_form)
async def switch_project(visit: Visit) -> Done:
    identity, project = visit.backend.identity, visit.exact("project")
    record = await identity.record(visit.user.full_name, fresh=True)
    user = scoped(record, await identity.registry(fresh=True), project)
    if user is None or user.stamp != visit.user.stamp:
        raise Refused(f"You have no role in project {project}.", 403, field="project")
    assert visit.session is not None
    visit.authenticated, visit.session = user, replace(visit.session, token=visit.issue_token(user))
    return Done(f"Switched to project {project}", go=url("/"))
