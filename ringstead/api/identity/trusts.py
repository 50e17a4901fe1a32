"""Trusts (OS-TRUST). Users see those that they gave or were given; administrators see and delete all.

Invariant: only the trustor creates a trust, and never with a token that is worth less than the trust.
"""

from __future__ import annotations

from collections.abc import Collection

from proxy.identity.owned_ids import owner_of
from proxy.identity.profiles import Trust
from proxy.identity.projects import Projects
from proxy.identity.registry import Registry
from proxy.identity.trusts import Trusts
from ringstead.api.core.call import Call, Json, time_us
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.identity.forms import collection, entity, expiry_s, named_roles, one_of, require_delegation
from ringstead.api.identity.roles import shown_role

routes = Routes("/v3/OS-TRUST/trusts")


def _trust(call: Call, trust: Trust) -> Json:
    return entity(
        call,
        "OS-TRUST/trusts",
        trust.id,
        trustor_user_id=owner_of(trust.id),
        trustee_user_id=trust.trustee,
        project_id=trust.project,
        impersonation=trust.impersonation,
        expires_at=time_us(trust.expires_s) + "Z" if trust.expires_s else None,
        remaining_uses=trust.remaining_uses,
        redelegation_count=0,
        redelegated_trust_id=None,
    )


def _roles(call: Call, registry: Registry, role_ids: Collection[str]) -> list[Json]:
    return [shown_role(call, registry, one) for one in role_ids if registry.has_role(one)]


async def _with_roles(call: Call, trust: Trust) -> Json:
    shown, roles = _trust(call, trust), _roles(call, await call.backend.identity.registry(fresh=True), trust.roles)
    links = {"self": shown["links"]["self"] + "/roles", "previous": None, "next": None}
    return {"trust": shown | {"roles": roles, "roles_links": links}}


def _concerns_caller(call: Call, trust: Trust) -> bool:
    user = call.user
    is_trustee = (user.full_name, user.created_us) == (trust.trustee, trust.trustee_created_us)
    return call.admin or is_trustee or user.full_name == owner_of(trust.id)


async def _named(call: Call) -> Trust:
    _, trust = await Trusts(call.backend.identity).get(call.request.path_params["trust"])
    if not _concerns_caller(call, trust):
        raise ApiError(403, "only the trustor, the trustee and administrators may see a trust")
    return trust


async def _usable(call: Call) -> Trust:
    """Return the named trust, or answer 404 if it is used up or expired.

    As in Keystone, a trust that gives no more tokens is still listed, but not shown.
    """
    trust = await _named(call)
    if trust.has_expired(call.backend.identity.clock()) or trust.remaining_uses == 0:
        raise ApiError(404, "this trust has expired or is used up")
    return trust


@routes.post("", Rule.USER, 201)
async def create_trust(call: Call) -> Json:
    identity, fields = call.backend.identity, await call.body("trust")
    known = ("trustor_user_id", "trustee_user_id", "project_id", "roles", "impersonation", "expires_at")
    fields.only(*known, "remaining_uses", allow_redelegation=False, redelegation_count=0)
    trustee, project, impersonation = (
        fields.text("trustee_user_id"),
        fields.text("project_id"),
        fields.flag("impersonation"),
    )
    if fields.text("trustor_user_id") != call.user.full_name:
        raise ApiError(403, "only the trustor can create a trust")
    roles = named_roles(await identity.registry(fresh=True), fields)
    await require_delegation(call, project, roles)
    await Projects(identity).get(project)
    made = await Trusts(identity).create(
        call.user,
        trustee,
        project,
        roles,
        impersonation=impersonation,
        expires_s=expiry_s(fields),
        remaining_uses=fields.integer("remaining_uses", 0, minimum=1) or None,
    )
    return await _with_roles(call, made)


@routes.get("", Rule.USER)
async def list_trusts(call: Call) -> Json:
    parties = ("trustor_user_id", "trustee_user_id")
    asked = {call.query.text(name, "") for name in parties} - {""}
    if asked and not call.admin and call.user.full_name not in asked:
        raise ApiError(403, "only an administrator may list the trusts of other users")
    records = await call.backend.identity.users.snapshot()

    def everything() -> list[Trust]:
        return [trust for record in records for trust in record.profile.trusts]

    if not call.admin:
        wanted = [call.user.full_name]
    else:
        wanted = [value for name in parties for value in call.request.query_params.getlist(name)]
    find = call.backend.identity.indexes.find
    found = (
        find("trusts", (records,), everything, lambda one: (owner_of(one.id), one.trustee), wanted)
        if wanted
        else everything()
    )
    shown = (_trust(call, one) for one in found if _concerns_caller(call, one))
    return collection(call, "trusts", shown, *parties)


@routes.get("/{trust}", Rule.USER)
async def show_trust(call: Call) -> Json:
    return await _with_roles(call, await _usable(call))


@routes.delete("/{trust}", Rule.USER, 204)
async def delete_trust(call: Call) -> None:
    trust = await _named(call)
    if not call.admin and call.user.full_name != owner_of(trust.id):
        raise ApiError(403, "only the trustor and administrators may delete a trust")
    await require_delegation(call, trust.project, trust.roles)
    await Trusts(call.backend.identity).delete(trust.id)


@routes.get("/{trust}/roles", Rule.USER)
async def list_roles(call: Call) -> Json:
    return collection(call, "roles", (await show_trust(call))["trust"]["roles"])


@routes.get("/{trust}/roles/{role}", Rule.USER)
async def show_role(call: Call) -> Json:
    return one_of((await show_trust(call))["trust"]["roles"], call.path("role"), "role")
