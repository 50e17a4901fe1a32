"""Application credentials, and EC2 credentials, which are the access keys of S3.

Invariants:
- The token of an application credential never yields a credential with another project or a stronger role.
- A trust's token yields none at all.
- Only a key's own user sees its secret again.
"""

from __future__ import annotations

from typing import Final

from proxy.identity.members import Members
from proxy.identity.profiles import BUILT_IN_ROLES, ApplicationCredential, strongest
from proxy.identity.registry import Registry
from proxy.identity.scopes import scoped
from proxy.identity.users import UserRecord
from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import (
    LONG_TEXT_CHARS_MAX,
    collection,
    common_fields,
    entity,
    expiry_s,
    included_roles,
    may_delegate,
    named_roles,
    one_of,
    own_login,
    require_delegation,
    self_or_admin,
)

routes = Routes("/v3/users/{user}")
KEYS_MAX: Final = 100


async def _owner(call: Call) -> UserRecord:
    return await Members(call.backend.identity).user(self_or_admin(call, call.path("user")))


def _application(call: Call, registry: Registry, one: ApplicationCredential) -> Json:
    return entity(
        call,
        f"users/{call.path('user')}/application_credentials",
        one.id,
        name=one.name,
        description=one.description or None,
        user_id=call.path("user"),
        project_id=one.project,
        roles=included_roles(registry, one.role_ids),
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
    registry = await call.backend.identity.registry()
    shown = [_application(call, registry, one) for one in (await _owner(call)).profile.credentials]
    return collection(call, "application_credentials", shown, "name")


@routes.get("/application_credentials/{credential}", Rule.USER)
async def show_application(call: Call) -> Json:
    registry = await call.backend.identity.registry()
    return {"application_credential": _application(call, registry, await _named_application(call))}


@routes.post("/application_credentials", Rule.USER, 201)
async def create_application(call: Call) -> Json:
    if (await _owner(call)).user.full_name != call.user.full_name or not (await own_login(call)).token.project:
        raise ApiError(403, "users create application credentials for themselves, while logged in to a project")
    await require_delegation(call, call.project, call.user.role_ids)
    fields = await call.body("application_credential")
    known = ("name", "description", "secret", "expires_at", "roles", "unrestricted")
    fields.only(*known, access_rules=[], user_id=call.user.full_name, project_id=call.project)
    registry = await call.backend.identity.registry(fresh=True)
    roles = named_roles(registry, fields)
    made, secret = await Members(call.backend.identity).create_credential(
        call.user,
        fields.text("name"),
        strongest(filter(None, map(BUILT_IN_ROLES.get, roles))),
        fields.text("secret", "", chars_max=LONG_TEXT_CHARS_MAX),
        custom_roles=[one for one in dict.fromkeys(roles) if one not in BUILT_IN_ROLES],
        expires_s=expiry_s(fields),
        unrestricted=fields.flag("unrestricted", False),
        **common_fields(fields),
    )
    return {"application_credential": _application(call, registry, made) | {"secret": secret}}


@routes.delete("/application_credentials/{credential}", Rule.USER, 204)
async def delete_application(call: Call) -> None:
    found = await _named_application(call)
    await require_delegation(call, found.project, found.role_ids)
    await Members(call.backend.identity).delete_credential(call.path("user"), found.id)


async def _key_scope(call: Call, record: UserRecord, project: str) -> tuple[str, tuple[str, ...]]:
    """An access key has all of its user's roles in its project."""
    user = scoped(record, await call.backend.identity.registry(), project)
    return project, user.role_ids if user else ()


async def _key(call: Call, record: UserRecord, key: str) -> Json:
    user_id, project = record.user.full_name, record.project_of(key)
    reveals = user_id == call.user.full_name and await may_delegate(call, *await _key_scope(call, record, project))
    secret = call.backend.identity.secret_of(record, key) if reveals else None
    shown = {"access": key, "secret": secret, "user_id": user_id, "tenant_id": project, "trust_id": None}
    return entity(call, f"users/{user_id}/credentials/OS-EC2", key, **shown)


@routes.get("/credentials/OS-EC2", Rule.USER)
async def list_keys(call: Call) -> Json:
    record = await _owner(call)
    return collection(call, "credentials", [await _key(call, record, key) for key in record.user.access_keys])


@routes.get("/credentials/OS-EC2/{access_key}", Rule.USER)
async def show_key(call: Call) -> Json:
    record, key = await _owner(call), call.path("access_key")
    return one_of([await _key(call, record, key)] if key in record.user.access_keys else [], key, "credential")


@routes.post("/credentials/OS-EC2", Rule.USER, 201)
async def create_key(call: Call) -> Json:
    record = await _owner(call)
    project = (await call.body()).only("tenant_id").text("tenant_id", "") or call.project
    await require_delegation(call, *await _key_scope(call, record, project))
    if len(record.secret_keys) >= KEYS_MAX:
        raise ApiError(409, f"a user has at most {KEYS_MAX} EC2 credentials; delete unused ones")
    stamp = call.user.stamp if record.user.full_name == call.user.full_name else None
    key, secret = await call.backend.identity.add_access_key(record.user.full_name, project=project, own_stamp=stamp)
    return {"credential": await _key(call, await _owner(call), key) | {"secret": secret}}


@routes.delete("/credentials/OS-EC2/{access_key}", Rule.USER, 204)
async def delete_key(call: Call) -> None:
    record, key = await _owner(call), call.path("access_key")
    await require_delegation(call, *await _key_scope(call, record, record.project_of(key)))
    await call.backend.identity.remove_access_key(record.user.full_name, key)
