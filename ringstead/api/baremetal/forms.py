"""What Ironic's resources have in common.

Each has a table of its fields. Showing, choosing fields, creating and patching all follow from that table, so that a field
has one microversion and one check. A *document* is a resource with the fields of all microversions.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final

from starlette.responses import Response

from ringstead.api.baremetal.patches import changed_by, check_depth
from ringstead.api.core.call import Call, Json, json_response, time_z
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import ordered, page
from ringstead_common.messages import short
from scheduler.pools.links import UUID

Read = Callable[[Fields, str], Any]
_LISTING: Final = ("limit", "marker", "sort_key", "sort_dir", "fields", "detail")


def text(fields: Fields, name: str) -> str | None:
    return fields.text(name, "") or None


def long_text(fields: Fields, name: str) -> str | None:
    return fields.text(name, "", chars_max=4096) or None


def flag(fields: Fields, name: str) -> bool:
    return fields.flag(name, False)


def mapping(fields: Fields, name: str) -> Json:
    return dict(fields.part(name, required=False).values)


def uuid(fields: Fields, name: str) -> str:
    if not UUID.fullmatch(value := fields.text(name).lower()):
        raise fields.wrong(name, f"must be a UUID, not {short(value)!r}")
    return value


def uuid_or_none(fields: Fields, name: str) -> str | None:
    return None if fields.values.get(name) is None else uuid(fields, name)


def links(call: Call, path: str) -> list[Json]:
    root = f"{call.url}/baremetal"
    return [{"href": f"{root}/v1/{path}", "rel": "self"}, {"href": f"{root}/{path}", "rel": "bookmark"}]


def time_of(time_s: float) -> str | None:
    return f"{time_z(time_s)[:-1]}+00:00" if time_s else None


def created(view: Json) -> Response:
    return json_response(view, 201, {"location": view["links"][0]["href"]})


def require(call: Call, minor: int, what: str) -> None:
    if call.version[1] < minor:
        raise ApiError(406, f"{what} needs microversion 1.{minor} or later")


@dataclass(frozen=True)
class Field:
    """Without `read`, clients cannot set it, except to the `default` when they create the resource."""

    since: int = 1
    read: Read | None = None
    default: Any = None


COMMON: Final = {name: Field() for name in ("uuid", "links", "created_at", "updated_at")} | {
    "extra": Field(1, mapping, {})
}


@dataclass(frozen=True)
class Form:
    """One kind of resource. `summary` has the fields of its short lists."""

    plural: str
    fields: Mapping[str, Field]
    summary: tuple[str, ...]

    def document(self, call: Call, record: Any, values: Mapping[str, Any]) -> Json:
        own = {"uuid": record.id, "links": links(call, f"{self.plural}/{record.id}")}
        own |= {"created_at": time_of(record.created_s), "updated_at": time_of(record.updated_s)}
        return self.completed(own | dict(values))

    def completed(self, values: Mapping[str, Any]) -> Json:
        return {name: values.get(name, field.default) for name, field in self.fields.items()}

    def shown(self, call: Call, document: Json, names: Collection[str] = ()) -> Json:
        """The fields of the query, or else these, or else all that the microversion has."""
        if asked := call.query.text("fields", "", chars_max=4096):
            require(call, 8, "fields")
            names = [name for name in asked.split(",") if self._field(call, name)]
        known = (name for name, field in self.fields.items() if field.since <= call.version[1])
        return {name: document[name] for name in known if not names or name in (*names, "links")}

    def listed(self, call: Call, documents: list[Json], *filters: str) -> Json:
        """A page of them. The caller has applied the `filters`. As in Ironic, every full page has a `next`."""
        query = call.query.only(*_LISTING, *filters)
        is_detailed = call.request.url.path.endswith("/detail") or query.flag("detail", False)
        if is_detailed and "fields" in query:
            raise ApiError(400, "ask for fields or for detail, not both")
        if query.text("sort_key", "id") != "id":
            documents = ordered(call, documents)
        elif query.choice("sort_dir", ("asc", "desc"), "asc") == "desc":
            documents = documents[::-1]
        found, following = page(call, documents, "uuid")
        if found and len(found) == query.integer("limit", 0):
            url = call.request.url.include_query_params(marker=found[-1]["uuid"])
            following = f"{url.path}?{url.query}"
        items = [self.shown(call, each, () if is_detailed else self.summary) for each in found]
        return {self.plural: items, **({"next": call.url + following} if following else {})}

    def given(self, call: Call, body: Fields, *required: str) -> tuple[str, Json]:
        """The chosen id or nothing, and the checked fields."""
        given = {
            name: value
            for name, value in body.values.items()
            if name != "uuid" and value is not None and value != self._field(call, name).default
        }
        return uuid_or_none(body, "uuid") or "", self._checked(call, dict.fromkeys(required) | given)

    def patched(self, call: Call, patch: object, document: Json) -> Json:
        """The checked fields that a patch touches."""
        return self._checked(call, changed_by(patch, document))

    def _checked(self, call: Call, values: Json) -> Json:
        check_depth(values)
        checked, fields = {}, Fields(values)
        for name in values:
            if (read := self._field(call, name).read) is None:
                raise fields.wrong(name, "cannot be set here")
            checked[name] = read(fields, name)
        return checked

    def _field(self, call: Call, name: str) -> Field:
        if name not in self.fields:
            raise ApiError(400, f"{self.plural} have no field {short(name)!r} here")
        require(call, self.fields[name].since, name)
        return self.fields[name]
