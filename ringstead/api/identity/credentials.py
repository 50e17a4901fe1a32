"""Application credentials, and EC2 credentials, which are the access keys of S3.

Invariants:
- The token of an application credential never yields a credential with another project or a stronger role.
- Only a key's own user sees its secret again.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from proxy.identity.members import Members
from proxy.identity.profiles import ApplicationCredential, ProjectRole, strongest
from proxy.identity.scopes import role_in
from proxy.identity.users import UserRecord
from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import (
    LONG_TEXT_CHARS_MAX,
    collection,
    common_fields,
    entity,
    one_of,
    own_login,
    role_named,
    role_references,
    self_or_admin,
)

routes = Routes("/v3/users/{user}")
KEYS_MAX: Final = 100


async def _owner(call: Call) -> UserRecord:
    return await Members(call.backend.identity).user(self_or_admin(call, call.path("user")))


async def _may_manage(call: Call, project: str, role: ProjectRole | None) -> bool:
    """Whether the request's token may create, reveal or delete a credential with that project and role."""
    login = await own_login(call)
    if login.credential is None:
        return login.token.role is None
    is_within = project == login.credential.project and role in login.credential.role.implied
    return login.credential.unrestricted and (is_within or call.admin)


async def _require_manage(call: Call, project: str, role: ProjectRole | None) -> None:
    if not await _may_manage(call, project, role):
        raise ApiError(
            403, "log in with a password, or an unrestricted application credential of that project and role"
        )


def _application(call: Call, one: ApplicationCredential) -> Json:
    return entity(
        call,
        f"users/{call.path('user')}/application_credentials",
        one.id,
        name=one.name,
        description=one.description or None,
        user_id=call.path("user"),
        project_id=one.project,
        roles=role_references(one.role),
        unrestricted=one.unrestricted,
        expires_at=time_us(one.expires_s) if one.expires_s else None,
        access_rules=[],
    )


async def _named_application(call: Call) -> ApplicationCredential:
    found = (await _owner(call)).profile.credential(call.request.path_params["credential"])
    if found is None:
        raise ApiError(404, "there is no such application credential")
    return found


@routes.get("/application_credentials", Rule.USER)
async def list_applications(call: Call) -> Json:
    shown = [_application(call, one) for one in (await _owner(call)).profile.credentials]
    return collection(call, "application_credentials", shown, "name")


@routes.get("/application_credentials/{credential}", Rule.USER)
async def show_application(call: Call) -> Json:
    return {"application_credential": _application(call, await _named_application(call))}


@routes.post("/application_credentials", Rule.USER, 201)
async def create_application(call: Call) -> Json:
    if (await _owner(call)).user.full_name != call.user.full_name or not call.project:
        raise ApiError(403, "users create application credentials for themselves, while logged in to a project")
    await _require_manage(call, call.project, call.user.role)
    fields = await call.body("application_credential")
    known = ("name", "description", "secret", "expires_at", "roles", "unrestricted")
    fields.only(*known, access_rules=[], user_id=call.user.full_name, project_id=call.project)
    made, secret = await Members(call.backend.identity).create_credential(
        call.user,
        fields.text("name"),
        strongest(role_named(one.text("id", "") or one.text("name")) for one in fields.parts("roles")),
        fields.text("secret", "", chars_max=LONG_TEXT_CHARS_MAX),
        expires_s=_expiry_s(fields),
        unrestricted=fields.flag("unrestricted", False),
        **common_fields(fields),
    )
    return {"application_credential": _application(call, made) | {"secret": secret}}


def _expiry_s(fields: Fields) -> float:
    if not (text := fields.text("expires_at", "")):
        return 0
    try:
        moment = datetime.fromisoformat(text)
        return max(1, moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC).timestamp())
    except (ValueError, OverflowError):
        raise fields.wrong("expires_at", "must be a time like 2030-01-31T00:00:00") from None


@routes.delete("/application_credentials/{credential}", Rule.USER, 204)
async def delete_application(call: Call) -> None:
    found = await _named_application(call)
    await _require_manage(call, found.project, found.role)
    await Members(call.backend.identity).delete_credential(call.path("user"), found.id)


async def _key_scope(call: Call, record: UserRecord, project: str) -> tuple[str, ProjectRole | None]:
    """An access key has its user's whole role in its project."""
    return project, role_in(record, await call.backend.identity.registry(), project)


async def _key(call: Call, record: UserRecord, key: str) -> Json:
    user_id, project = record.user.full_name, record.project_of(key)
    reveals = user_id == call.user.full_name and await _may_manage(call, *await _key_scope(call, record, project))
    secret = call.backend.identity.secret_of(record, key) if reveals else None
    shown = {"access": key, "secret": secret, "user_id": user_id, "tenant_id": project, "trust_id": None}
    return entity(call, f"users/{user_id}/credentials/OS-EC2", key, **shown)


@routes.get("/credentials/OS-EC2", Rule.USER)
async def list_keys(call: Call) -> Json:
    record = await _owner(call)
    return collection(call, "credentials", [await _key(call, record, key) for key in record.user.access_keys])


@routes.get("/credentials/OS-EC2/{access_key}", Rule.USER)
async def show_key(call: Call) -> Json:
    return one_of((await list_keys(call))["credentials"], call.path("access_key"), "credential")


@routes.post("/credentials/OS-EC2", Rule.USER, 201)
async def create_key(call: Call) -> Json:
    record = await _owner(call)
    project = (await call.body()).only("tenant_id").text("tenant_id", "") or call.project
    await _require_manage(call, *await _key_scope(call, record, project))
    if len(record.secret_keys) >= KEYS_MAX:
        raise ApiError(409, f"a user has at most {KEYS_MAX} EC2 credentials; delete unused ones")
    key, secret = await call.backend.identity.add_access_key(record.user.full_name, project=project)
    return {"credential": await _key(call, await _owner(call), key) | {"secret": secret}}


@routes.delete("/credentials/OS-EC2/{access_key}", Rule.USER, 204)
async def delete_key(call: Call) -> None:
    record, key = await _owner(call), call.path("access_key")
    await _require_manage(call, *await _key_scope(call, record, record.project_of(key)))
    await call.backend.identity.remove_access_key(record.user.full_name, key)
