"""What the routes of Identity share: Keystone's forms of lists and references, and whose token a request has."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable
from typing import Any, Final
from urllib.parse import quote

from proxy.identity.profiles import ProjectRole
from proxy.identity.registry import Registry
from proxy.identity.scopes import Login
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import filtered, ordered, page

LONG_TEXT_CHARS_MAX: Final = 1024
"""Of passwords and descriptions."""
_INEXACT: Final[dict[str, Callable[[str, str], bool]]] = {
    "contains": operator.contains,
    "startswith": str.startswith,
    "endswith": str.endswith,
}


async def own_login(call: Call) -> Login:
    """The request's token."""
    return await call.backend.identity.login(call.request.headers.get("x-auth-token", ""))


def self_or_admin(call: Call, user_id: str) -> str:
    """The ID, if it is the caller's or the caller is an administrator. Others can't tell whether it exists."""
    if not call.admin and (user_id != call.user.full_name or call.user.iam is not None):
        raise ApiError(403, "only an administrator may do this for another user")
    return user_id


def entity(call: Call, collection: str, key: str, /, **fields: Any) -> Json:
    """Something with an ID and a link to itself."""
    return {"id": key, **fields, "links": {"self": f"{call.url}/identity/v3/{quote(f'{collection}/{key}', ':/@')}"}}


def reference(registry: Registry, key: str, name: str, domain: str) -> Json:
    """A user, group or project as tokens and assignments name it."""
    return {"id": key, "name": name, "domain": {"id": domain, "name": registry.domain(domain).name}}


def role_references(role: ProjectRole) -> list[Json]:
    """A role and those that it includes, the strongest first."""
    return [{"id": one.value, "name": one.value} for one in reversed(role.implied)]


def role_named(name: str) -> ProjectRole:
    """A role's ID is its name."""
    try:
        return ProjectRole(name)
    except ValueError:
        raise ApiError(404, f"there is no role {name!r}; the roles are {', '.join(ProjectRole)}") from None


def collection(call: Call, name: str, items: Iterable[Json], *filters: str) -> Json:
    """A filtered list. It is whole unless the client asks for pages, because keystoneclient follows no links."""
    found = ordered(call, filtered(call, items, *filters))
    for parameter, wanted in call.request.query_params.items():
        field, _, how = parameter.partition("__")
        if field in filters and (test := _INEXACT.get(how.removeprefix("i"))):
            fold: Callable[[str], str] = str.lower if how.startswith("i") else str
            found = [item for item in found if test(fold(str(item[field])), fold(wanted))]
    after = ""
    if ("limit" in call.query or "marker" in call.query) and all("id" in item for item in found):
        found, after = page(call, found)
    links = {"self": call.url + call.request.url.path, "previous": None, "next": call.url + after if after else None}
    return {name: found, "links": links}


def one_of(items: Iterable[Json], key: str, noun: str) -> Json:
    """The item with an ID, inside its envelope."""
    for item in items:
        if item["id"] == key:
            return {noun: item}
    raise ApiError(404, f"there is no {noun.replace('_', ' ')} {key!r}")


def is_set(call: Call, name: str) -> bool:
    """A query's flag, which counts without a value too: `?effective`."""
    return name in call.query and (not call.query.text(name) or call.query.flag(name))


def common_fields(fields: Fields) -> dict[str, Any]:
    """Those of `description` and `enabled` that a body has. Keystone's `options` are refused if one is switched on."""
    for name, value in fields.part("options", required=False).values.items():
        if value:
            raise fields.wrong(f"options.{name[:80]}", "is not supported; leave it out")
    found: dict[str, Any] = {}
    if "description" in fields:
        found["description"] = " ".join(fields.text("description", "", chars_max=LONG_TEXT_CHARS_MAX).splitlines())
    if fields.values.get("enabled") is not None:
        found["enabled"] = fields.flag("enabled")
    return found


def unchanged(fields: Fields, **present: str) -> None:
    """Refuse a new value for a field that can't change. Clients send the present one along."""
    for name, value in present.items():
        if fields.text(name, value) != value:
            raise fields.wrong(name, "can't be changed")
