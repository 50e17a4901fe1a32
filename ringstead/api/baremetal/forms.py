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
    """Read a short text field; None if it is absent or empty."""
    return fields.text(name, "") or None


def long_text(fields: Fields, name: str) -> str | None:
    """Read a text field of up to 4,096 characters; None if it is absent or empty."""
    return fields.text(name, "", chars_max=4096) or None


def flag(fields: Fields, name: str) -> bool:
    """Read a boolean field; False if it is absent."""
    return fields.flag(name, False)


def mapping(fields: Fields, name: str) -> Json:
    """Read a field that holds a JSON object; an empty one if it is absent."""
    return dict(fields.part(name, required=False).values)


def uuid(fields: Fields, name: str) -> str:
    """Read a required field that holds a UUID, and return it in lower case."""
    value = fields.text(name).lower()
    if not UUID.fullmatch(value):
        raise fields.wrong(name, f"must be a UUID, not {short(value)!r}")
    return value


def uuid_or_none(fields: Fields, name: str) -> str | None:
    return None if fields.values.get(name) is None else uuid(fields, name)


def links(call: Call, path: str) -> list[Json]:
    """Return the two links of the resource at `path`: `self` with the API's version, and `bookmark` without."""
    root = f"{call.url}/baremetal"
    return [{"href": f"{root}/v1/{path}", "rel": "self"}, {"href": f"{root}/{path}", "rel": "bookmark"}]


def time_of(time_s: float) -> str | None:
    """Write a time as Ironic does, in ISO 8601 with `+00:00`. None for 0, which means never."""
    return f"{time_z(time_s)[:-1]}+00:00" if time_s else None


def created(view: Json) -> Response:
    """Return the response 201 for a new resource, with its first link as the header Location."""
    return json_response(view, 201, {"location": view["links"][0]["href"]})


def require(call: Call, minor: int, what: str) -> None:
    """Raise ApiError with status 406 unless the request has at least microversion 1.`minor`. `what` needs that."""
    if call.version[1] < minor:
        raise ApiError(406, f"{what} needs microversion 1.{minor} or later")


@dataclass(frozen=True)
class Field:
    """One field of a resource: the microversion that has introduced it, how a client's value is read, and its default.

    Without `read`, clients cannot set it, except to the `default` when they create the resource.
    """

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
        """Return a record's document: these values, with its id, links and times, and defaults for the other fields."""
        own = {"uuid": record.id, "links": links(call, f"{self.plural}/{record.id}")}
        own |= {"created_at": time_of(record.created_s), "updated_at": time_of(record.updated_s)}
        return self.completed(own | dict(values))

    def completed(self, values: Mapping[str, Any]) -> Json:
        """Return the value of each field of this form: from `values`, or else its default. Other keys are dropped."""
        return {name: values.get(name, field.default) for name, field in self.fields.items()}

    def shown(self, call: Call, document: Json, names: Collection[str] = ()) -> Json:
        """Cut a document down to the fields that the query asks for, or else to `names`, or else keep all.

        Fields of later microversions are left out, and `links` always stays.
        """
        if asked := call.query.text("fields", "", chars_max=4096):
            require(call, 8, "fields")
            names = [name for name in asked.split(",") if self._field(call, name)]
        known = [name for name, field in self.fields.items() if field.since <= call.version[1]]
        if names:
            known = [name for name in known if name in names or name == "links"]
        return {name: document[name] for name in known}

    def listed(self, call: Call, documents: list[Json], *filters: str) -> Json:
        """Sort the documents as the query asks, and return one page of them as a list's body.

        `filters` are further parameters of the query, which the caller has applied. As in Ironic, every full page has a
        `next`.
        """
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
        names = () if is_detailed else self.summary
        body: Json = {self.plural: [self.shown(call, each, names) for each in found]}
        if following:
            body["next"] = call.url + following
        return body

    def given(self, call: Call, body: Fields, *required: str) -> tuple[str, Json]:
        """Read the body that creates a resource. Return the UUID that it chooses, or "", and its checked fields.

        Fields that are null or have their default are left out, unless they are `required`. Raises ApiError.
        """
        values: Json = dict.fromkeys(required)
        for name, value in body.values.items():
            if name == "uuid" or value is None:
                continue
            if value != self._field(call, name).default:
                values[name] = value
        chosen = uuid_or_none(body, "uuid") or ""
        return chosen, self._checked(call, values)

    def patched(self, call: Call, patch: object, document: Json) -> Json:
        """Apply a JSON patch to a document, and return the checked new values of the fields that it touches."""
        return self._checked(call, changed_by(patch, document))

    def _checked(self, call: Call, values: Json) -> Json:
        """Read each value by its field's rule. Raises ApiError for a wrong value, or a field that clients cannot set."""
        check_depth(values)
        fields = Fields(values)
        checked = {}
        for name in values:
            read = self._field(call, name).read
            if read is None:
                raise fields.wrong(name, "cannot be set here")
            checked[name] = read(fields, name)
        return checked

    def _field(self, call: Call, name: str) -> Field:
        """Return the field of this name. Raises ApiError if there is none, or if it needs a later microversion."""
        if name not in self.fields:
            raise ApiError(400, f"{self.plural} have no field {short(name)!r} here")
        require(call, self.fields[name].since, name)
        return self.fields[name]
