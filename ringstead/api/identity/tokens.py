"""Issuing, validating and revoking tokens, and changing one's password."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from starlette.responses import Response

from proxy.identity.identity import TOKEN_LIFE_S
from proxy.identity.profiles import SYSTEM
from proxy.identity.scopes import Login
from proxy.identity.users import BadCredentials, NoAccess, NotFound
from ringstead.api.core.call import Call, Json, json_response, time_us
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.catalog import catalog
from ringstead.api.identity.forms import (
    LONG_TEXT_CHARS_MAX,
    included_roles,
    project_reference,
    self_or_admin,
    user_reference,
)

routes = Routes("/v3")
_TOKEN_CHARS_MAX: Final = 8192
_NO_SUCH_PROJECT: Final = "(no project has this name)"
"""Not a valid ID. The login fails only after the password is checked, so strangers learn nothing."""


@routes.post("/auth/tokens", Rule.PUBLIC, 201)
async def issue_token(call: Call) -> Response:
    auth, logins = await call.body("auth"), call.backend.logins
    proof, (project, trust_id) = auth.part("identity"), await _scope(call, auth)
    try:
        login = await _log_in(call, proof, project)
    except NoAccess:
        if project != _NO_SUCH_PROJECT:
            raise
        raise NoAccess("no project has this name; if it was renamed, give its new name or its ID") from None
    if trust_id:
        login = await logins.for_trust(login, trust_id)
    return json_response(await _shown(call, login), 201, {"X-Subject-Token": logins.text(login)})


async def _log_in(call: Call, proof: Fields, project: str | None) -> Login:
    logins = call.backend.logins
    match proof.texts("methods"):
        case ("password",):
            user = proof.part("password").part("user")
            password = user.text("password", chars_max=LONG_TEXT_CHARS_MAX)
            login = await logins.by_password(
                _id_or_name(user), password, client=_client(call), domain=_domain(user), project=project
            )
        case ("token",):
            try:
                login = await logins.by_token(proof.part("token").text("id", chars_max=_TOKEN_CHARS_MAX), project)
            except NoAccess:
                raise
            except BadCredentials as error:  # as in Keystone
                raise ApiError(404, str(error)) from None
        case ("application_credential",):
            named = proof.part("application_credential")
            key = named.text("id", "", chars_max=LONG_TEXT_CHARS_MAX) or await _credential_id(call, named)
            secret = named.text("secret", chars_max=LONG_TEXT_CHARS_MAX)
            login = await logins.by_credential(key, secret, client=_client(call))
            if project not in (None, login.token.project):
                raise ApiError(401, f"this application credential is for project {login.token.project}")
        case _:
            raise ApiError(401, "auth.identity.methods must be one of password, token and application_credential")
    return login


@routes.get("/auth/tokens", Rule.USER)
async def validate_token(call: Call) -> Response:
    shown = await _shown(call, await _subject(call))
    return json_response(shown, 200, {"X-Subject-Token": call.request.headers["x-subject-token"]})


@routes.delete("/auth/tokens", Rule.USER, 204)
async def revoke_token(call: Call) -> None:
    await call.backend.logins.revoke((await _subject(call)).token)


@routes.post("/users/{user}/password", Rule.PUBLIC, 204)
async def change_password(call: Call) -> None:
    """The old password is the proof. keystoneclient sends no token."""
    fields = (await call.body("user")).only("original_password", "password")
    old, new = (fields.text(name, chars_max=LONG_TEXT_CHARS_MAX) for name in ("original_password", "password"))
    login = await call.backend.logins.by_password(call.path("user"), old, client=_client(call), project="")
    call.authenticated = login.record.user  # for the audit log
    await call.backend.identity.set_password(login.token.user_id, new, own_stamp=login.token.stamp)


def _client(call: Call) -> str:
    return call.request.client.host if call.request.client else ""


def _id_or_name(fields: Fields) -> str:
    return fields.text("id", "") or fields.text("name")


def _domain(user: Fields) -> str | None:
    return _id_or_name(user.part("domain")) if user.values.get("domain") else None


async def _scope(call: Call, auth: Fields) -> tuple[str | None, str]:
    """The project as `Logins` takes it, and the ID of a trust. A project's name is unique, so its domain is not needed."""
    if auth.values.get("scope") == "unscoped":
        return "", ""
    scope = auth.part("scope", required=False)
    match list(scope.values):
        case []:
            return None, ""
        case ["project"]:
            named = scope.part("project")
            key = named.text("id", "") or (await call.backend.identity.registry(fresh=True)).project_named(
                named.text("name")
            )
            return _NO_SUCH_PROJECT if key is None or key == SYSTEM else key, ""
        case ["system"]:
            if not scope.part("system").only("all").flag("all"):
                raise scope.wrong("system.all", "must be true")
            return SYSTEM, ""
        case ["OS-TRUST:trust"]:
            if key := scope.part("OS-TRUST:trust").text("id", chars_max=LONG_TEXT_CHARS_MAX):
                return "", key
            raise scope.wrong("OS-TRUST:trust.id", "is empty")
        case [_]:
            raise ApiError(
                401, "tokens are for a project, the system or a trust, or unscoped; there is no domain scope"
            )
    raise auth.wrong("scope", "must name only one of project, system and OS-TRUST:trust")


async def _credential_id(call: Call, named: Fields) -> str:
    """The ID of a credential that is given by its name and user. If there is none, a text that is no ID."""
    identity, name, user = call.backend.identity, named.text("name"), named.part("user")
    record = None
    with suppress(NotFound):
        domain = (await identity.registry()).domain(_domain(user) or "default")
        record = await identity.users.named(_id_or_name(user), domain.id)
    credentials = record.profile.credentials if record else ()
    return next((one.id for one in credentials if one.name == name), f"{_id_or_name(user)} {name}")


async def _subject(call: Call) -> Login:
    try:
        login = await call.backend.identity.login(call.request.headers.get("x-subject-token", ""), fresh=True)
    except BadCredentials:
        raise ApiError(404, "the token in X-Subject-Token is not valid") from None
    if call.user.full_name != login.actor.user.full_name:
        self_or_admin(call, login.token.user_id)
    return login


async def _shown(call: Call, login: Login) -> Json:
    token, actor, registry = login.token, login.actor, await call.backend.identity.registry()
    shown: Json = {
        "methods": token.methods,
        "user": user_reference(registry, actor) | {"password_expires_at": None},
        "audit_ids": list(filter(None, (token.id, token.first_id))),
        "issued_at": time_us(token.issued_s or token.expires_s - TOKEN_LIFE_S) + "Z",
        "expires_at": time_us(token.expires_s) + "Z",
    }
    if token.system:
        shown |= {"system": {"all": True}, "roles": included_roles(registry, login.system_roles)}
    elif login.user is not None and login.user.role is not None:
        roles = included_roles(registry, (login.user.role, *login.user.role_ids))
        shown |= {"project": project_reference(registry, token.project), "is_domain": False, "roles": roles}
    if "roles" in shown and "nocatalog" not in call.query:
        shown["catalog"] = catalog(call, token.project, actor.user.full_name, registry.catalog)
    if login.trust and login.trustor:
        parties = {"trustor_user": {"id": login.trustor.user.full_name}, "trustee_user": {"id": token.user_id}}
        shown["OS-TRUST:trust"] = {"id": login.trust.id, "impersonation": login.trust.impersonation, **parties}
    if used := login.credential:
        shown["application_credential"] = {"id": used.id, "name": used.name, "restricted": not used.unrestricted}
    return {"token": shown}
