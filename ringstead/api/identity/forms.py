"""What the routes of Identity share: Keystone's forms of lists and references, and whose token a request has."""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, TypeVar
from urllib.parse import quote

from old_imports import renamed_in
from proxy.identity import attributes
from proxy.identity.profiles import BUILT_IN_ROLES, ProjectRole
from proxy.identity.registry import Registry
from proxy.identity.scopes import Login
from proxy.identity.users import UserRecord
from proxy.store.data_format import has_format_4
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import filtered, ordered, page
from ringstead_common.messages import short

__getattr__ = renamed_in(__name__)
T = TypeVar("T")
LONG_TEXT_CHARS_MAX: Final = 1024
"""The length of passwords and descriptions."""
_TIME_S_MAX: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC).timestamp()
"""A later time would be rounded into the year 10000, which can't be shown."""
_KEYSTONES: Final = frozenset(
    "id links enabled options domain_id parent_id is_domain explicit_domain_id federated password original_password"  # noqa: SIM905
    " password_expires_at membership_expires_at".split()
)
"""Fields that mean something in Keystone. Stored as an extra attribute, one would seem to have that effect."""
_INEXACT: Final[dict[str, Callable[[str, str], bool]]] = {
    "contains": operator.contains,
    "startswith": str.startswith,
    "endswith": str.endswith,
}


async def own_login(call: Call) -> Login:
    """The login of the request's token."""
    return await call.backend.identity.login(call.request.headers.get("x-auth-token", ""))


async def may_delegate(call: Call, project: str, role_ids: Collection[str]) -> bool:
    """Whether the request's token may create, reveal or delete a credential or trust with that project and roles."""
    login = await own_login(call)
    if login.credential is None:
        return login.token.role is None and login.trust is None
    is_within = project == login.credential.project and bool(role_ids) and set(role_ids).issubset(call.user.role_ids)
    return login.credential.unrestricted and (is_within or call.admin)


async def require_delegation(call: Call, project: str, role_ids: Collection[str]) -> None:
    if not await may_delegate(call, project, role_ids):
        raise ApiError(
            403, "log in with a password, or an unrestricted application credential of that project and role"
        )


def self_or_admin(call: Call, user_id: str) -> str:
    """The ID, if it is the caller's or the caller is an administrator. Others can't tell whether it exists."""
    if not call.admin and (user_id != call.user.full_name or call.user.iam is not None):
        raise ApiError(403, "only an administrator may do this for another user")
    return user_id


def link(call: Call, path: str) -> str:
    return f"{call.url}/identity/v3/{quote(path, ':/@')}"


def entity(call: Call, collection: str, key: str, extra: str = "", /, **fields: Any) -> Json:
    """Something with an ID and a link to itself. `extra` is the text of its attributes."""
    return {**attributes.shown(extra), "id": key, **fields, "links": {"self": link(call, f"{collection}/{key}")}}


def reference(registry: Registry, key: str, name: str, domain: str) -> Json:
    return {"id": key, "name": name, "domain": {"id": domain, "name": registry.domain(domain).name}}


def user_reference(registry: Registry, record: UserRecord) -> Json:
    """A user under their present name."""
    return reference(registry, record.user.full_name, registry.user_name(record.user), record.profile.domain)


def project_reference(registry: Registry, project_id: str) -> Json:
    """A project under its present name."""
    project = registry.project(project_id)
    return reference(registry, project_id, project.current_name, project.domain)


def included_roles(registry: Registry, role_ids: Iterable[str]) -> list[Json]:
    """Roles and those that they imply. `guest` only stands for having no other."""
    found = registry.included(role_ids)
    shown = [one for one in found if one != ProjectRole.GUEST] or found
    return [{"id": one, "name": registry.role_name(one)} for one in shown]


def role_id_of(registry: Registry, text: str) -> str:
    """The role that a path names. A built-in role's ID is its name, in any case."""
    found = registry.role_named(text)
    if found is None or (found != text and found not in BUILT_IN_ROLES):
        raise ApiError(404, f"there is no role with the ID {text!r}")
    return found


def named_roles(registry: Registry, fields: Fields) -> list[str]:
    """The IDs of a body's `roles`, each of which has an ID or a name."""
    texts = dict.fromkeys(one.text("id", "") or one.text("name") for one in fields.parts("roles"))
    return [registry.role_named(text) or role_id_of(registry, text) for text in texts]


def expiry_s(fields: Fields) -> float:
    """A body's `expires_at` in seconds since 1970; 0 for never."""
    if not (text := fields.text("expires_at", "")):
        return 0
    try:
        moment = datetime.fromisoformat(text)
        moment = moment.replace(tzinfo=moment.tzinfo or UTC).astimezone(UTC)
        return max(1, min(moment.timestamp(), _TIME_S_MAX))
    except (ValueError, OverflowError):
        raise fields.wrong("expires_at", "must be a time like 2030-01-31T00:00:00") from None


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


def narrowed(
    call: Call,
    name: Hashable,
    sources: Sequence[object],
    things: Callable[[], Iterable[T]],
    filters: Mapping[str, Callable[[T], Iterable[str]]],
) -> Iterable[T]:
    """The things that pass the first of these filters which the query has, found as in `Indexes.find`."""
    for field, keys_of in filters.items():
        if (wanted := call.request.query_params.getlist(field)) and all(wanted):
            return call.backend.identity.indexes.find((name, field), sources, things, keys_of, wanted)
    return things()


def one_of(items: Iterable[Json], key: str, noun: str) -> Json:
    for item in items:
        if item["id"] == key:
            return {noun: item}
    raise ApiError(404, f"there is no {noun.replace('_', ' ')} {key!r}")


def is_set(call: Call, name: str) -> bool:
    """A query's flag, which counts without a value too: `?effective`."""
    return name in call.query and (not call.query.text(name) or call.query.flag(name))


def common_fields(fields: Fields) -> dict[str, Any]:
    """Return `description` and `enabled`, as far as a body has them.

    Keystone's `options` are refused if one is switched on.
    """
    for name, value in fields.part("options", required=False).values.items():
        if value:
            raise fields.wrong(f"options.{short(name)}", "is not supported; leave it out")
    found: dict[str, Any] = {}
    if "description" in fields:
        found["description"] = fields.text("description", "", chars_max=LONG_TEXT_CHARS_MAX)
    if fields.values.get("enabled") is not None:
        found["enabled"] = fields.flag("enabled")
    return found


async def entity_body(call: Call, noun: str, *names: str, **harmless: object) -> tuple[Fields, dict[str, Any]]:
    """A body with these fields, as in `Fields.only`. Others are extra attributes, which come second, as changes.

    An update may repeat the ID that is in its path.
    """
    fields = await call.body(noun)
    if own_id := call.request.path_params.get(noun):
        unchanged(fields, id=own_id)
        names = (*names, "id")
    extra = {
        name: value
        for name, value in fields.values.items()
        if name not in names and name not in harmless and name not in _KEYSTONES
    }
    fields.only(*names, *extra, **harmless)
    if any(value is not None for value in extra.values()):
        call.backend.identity.require_format_4("extra attributes")
    if isinstance(text := fields.values.get("description"), str) and not has_format_4(call.backend.store.cluster):
        # Release 0.3 would refuse every later change of an entity with a second line.
        fields.values = {**fields.values, "description": " ".join(text.splitlines()).expandtabs()}
    return fields, {"attributes": extra} if extra else {}


def unchanged(fields: Fields, **present: str) -> None:
    """Refuse a new value for a field that can't change. Clients send the present one along."""
    for name, value in present.items():
        if fields.text(name, value) != value:
            raise fields.wrong(name, "can't be changed")
