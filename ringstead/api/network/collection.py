"""What all of Neutron's collections have in common: lists, lookups by ID, tags, and the fields of owner and description.

A collection says how its items are read and how one is tagged, and gets these routes from that. An item is found among
those that the caller can list, so another project's is a 404 on every route.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from old_imports import renamed_in
from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.network.lists import neutron_listing, selected
from scheduler.answers.neutron import OWNER, VIP_PREFIX
from scheduler.networks.operations.notes import Notes
from scheduler.requests.base import Keys
from scheduler.requests.base import Request as Operation

NOTES: Final = ("description", "tags")
BY_NAME: Final = {"name": "name display_name"}
_BY_TAG: Final = {"tags": "tags", "tags-any": "tags"}
_ADDRESS_KEYS: Final = {"ip_address": "address", "subnet_id": "subnet_id"}


class Wanted(NamedTuple):
    """What to read: the items that a project sees (empty: all), and of those only the one of `id` or those of `keys`."""

    project: str
    id: str = ""
    keys: Keys = ()


@dataclass(frozen=True)
class Collection:
    """One kind of resource.

    noun     the name of an item's envelope and of its path parameter
    title    as the types of errors have it
    read     the wanted items, and perhaps others that the caller sees
    update   the operation that takes (ID, project, notes=), if items have tags
    path     if it is not the noun's plural; its last part names the envelope of a list
    keys     the service's keys for each filter that has some, the most selective filter first
    """

    noun: str
    title: str
    read: Callable[[Call, Wanted], Awaitable[list[Json]]]
    update: Callable[..., Operation[Any]] | None = None
    path: str = ""
    keys: Mapping[str, str] = field(default_factory=dict)

    @property
    def plural(self) -> str:
        """The name of a list's envelope."""
        return self.path.rpartition("/")[2] or f"{self.noun}s"

    async def find(self, call: Call, item_id: str | None = None) -> Json:
        """The item with that ID, by default the one in the path. Raises ApiError."""
        wanted = call.path(self.noun) if item_id is None else item_id
        for item in await self.read(call, Wanted(scope(call), wanted)) if wanted else ():
            if item["id"] == wanted:
                if call.request.method == "DELETE" and _if_revision(call) not in (None, item.get("revision_number")):
                    raise ApiError(412, f"{self.title} {wanted} has changed", "RevisionNumberConstraintFailed")
                return item
        raise ApiError(404, f"{self.title} {wanted} could not be found", f"{self.title}NotFound")

    async def answer(self, call: Call, item_id: str | None = None) -> Json:
        return {self.noun: selected(call, await self.find(call, item_id))}

    async def body(self, call: Call) -> Fields:
        body = await call.body()
        if self.plural in body:
            raise ApiError(400, f"bulk requests are not supported; send one {self.noun} at a time")
        return body.part(self.noun)

    async def bodies(self, call: Call) -> tuple[list[Fields], bool]:
        """The items of a creation, and whether it is a bulk request."""
        body = await call.body()
        if self.plural not in body:
            return [body.part(self.noun)], False
        # Neutron also takes each item in an envelope of its own.
        parts = [
            each.part(self.noun) if self.noun in each else each for each in body.only(self.plural).parts(self.plural)
        ]
        if not parts:
            raise body.wrong(self.plural, "is empty")
        return parts, True

    async def answers(self, call: Call, item_ids: Sequence[str]) -> Json:
        found = {item["id"]: item for item in await self.read(call, by_ids(call, item_ids))}
        return {self.plural: [selected(call, found[each]) for each in item_ids if each in found]}

    async def change(self, call: Call, *writable: str) -> tuple[Json, Fields]:
        """The item in the path, and the body of its update. Other fields may only repeat what they are."""
        item = await self.find(call)
        return item, (await self.body(call)).only(*NOTES, *writable, **item)

    def routes(self) -> Routes:
        """A table with the common routes; the collection's module adds its own."""
        routes, one = Routes(f"/v2.0/{self.path or self.plural.replace('_', '-')}"), f"/{{{self.noun}}}"
        routes.get("", Rule.READER)(self._list)
        routes.get(one, Rule.READER)(self.answer)
        return routes if self.update is None else self.with_tags(routes)

    def with_tags(self, routes: Routes) -> Routes:
        """The table, with the routes for the items' tags added."""
        tags = f"/{{{self.noun}}}/tags"
        routes.get(tags, Rule.READER)(self._tags)
        routes.put(tags, Rule.MEMBER)(self._write_tags)
        routes.post(tags, Rule.MEMBER, 201)(self._write_tags)
        routes.delete(tags, Rule.MEMBER, 204)(self._clear_tags)
        routes.get(tags + "/{tag}", Rule.READER, 204)(self._check_tag)
        routes.put(tags + "/{tag}", Rule.MEMBER, 201)(self._add_tag)
        routes.delete(tags + "/{tag}", Rule.MEMBER, 204)(self._remove_tag)
        return routes

    async def _list(self, call: Call) -> Json:
        query = call.request.query_params
        owners = {value for name in OWNER for value in query.getlist(name)}
        project = owners.pop() if call.admin and len(owners) == 1 else scope(call)
        keys = {"id": "id", **self.keys, **(_BY_TAG if self.update else {})}
        found = (_keys(name, fields, query.getlist(name)) for name, fields in keys.items())
        return neutron_listing(
            call, self.plural, await self.read(call, Wanted(project, "", next(filter(None, found), ())))
        )

    async def _tags(self, call: Call) -> Json:
        return {"tags": (await self.find(call))["tags"]}

    async def _write_tags(self, call: Call) -> Json:
        """PUT replaces them, and POST adds to them."""
        item, body = await self.find(call), await call.body()
        if "tags" not in body:
            raise body.wrong("tags", "is required")
        tags = body.texts("tags")
        await self._annotate(call, item, Notes(tags=tags) if call.request.method == "PUT" else Notes(add_tags=tags))
        return await self._tags(call)

    async def _clear_tags(self, call: Call) -> None:
        await self._annotate(call, await self.find(call), Notes(tags=()))

    async def _check_tag(self, call: Call) -> None:
        if call.path("tag") not in (await self.find(call))["tags"]:
            raise ApiError(404, f"Tag {call.path('tag')} could not be found", "TagNotFound")

    async def _add_tag(self, call: Call) -> None:
        await self._annotate(call, await self.find(call), Notes(add_tags=(call.path("tag"),)))

    async def _remove_tag(self, call: Call) -> None:
        await self._check_tag(call)
        await self._annotate(call, await self.find(call), Notes(remove_tags=(call.path("tag"),)))

    async def _annotate(self, call: Call, item: Json, notes: Notes) -> None:
        assert self.update is not None
        await call.ask(self.update(*key_of(item), notes=replace(notes, if_revision=_if_revision(call))))


def _keys(name: str, fields: str, values: Sequence[str]) -> Keys:
    """Keys that every item has which passes the filter; none if there are no such keys."""
    if name == "fixed_ips":
        terms = [(_ADDRESS_KEYS.get(key), value) for key, _, value in (each.partition("=") for each in values)]
        found = (tuple((field, value) for key, value in terms if key == field) for field in fields.split())
        return next(filter(None, found), ())
    if name in _BY_TAG:
        values = [tag for each in values for tag in each.split(",")]
    if name == "device_id":
        values = [*values, *(each.removeprefix(VIP_PREFIX) for each in values)]
    if fields in ("shared", "external") and not all(each.lower() in ("true", "1") for each in values):
        return ()
    return tuple((field, value) for field in fields.split() for value in values)


def by_ids(call: Call, item_ids: Iterable[str]) -> Wanted:
    """The items of these IDs, of which there is at least one."""
    return Wanted(scope(call), keys=tuple(("id", each) for each in item_ids))


def scope(call: Call) -> str:
    """Whose items the caller lists. As in Neutron, administrators get those of all projects."""
    return "" if call.admin else call.project


def key_of(item: Json) -> tuple[str, str]:
    return item["id"], item["project_id"]


def owner_of(call: Call, body: Fields) -> str:
    return body.text("project_id", "") or body.text("tenant_id", "") or call.project


def notes_of(body: Fields) -> Notes:
    """Description and tags, as far as they are given."""
    return Notes(given_text(body, "description"), body.texts("tags") if "tags" in body else None)


def update_notes(call: Call, body: Fields) -> Notes:
    """Read the notes like `notes_of`, for an update, which If-Match can tie to a revision."""
    return replace(notes_of(body), if_revision=_if_revision(call))


def _if_revision(call: Call) -> int | None:
    if (header := call.request.headers.get("if-match")) is None:
        return None
    if (found := re.fullmatch(r'\s*"?revision_number=([0-9]{1,18})"?\s*', header)) is None:
        raise ApiError(400, "If-Match must be like revision_number=3")
    return int(found[1])


def given_text(body: Fields, name: str) -> str | None:
    """Read a text of the body; None if it is absent. null is the empty text."""
    return body.text(name, "") if name in body else None


def given_flag(body: Fields, name: str) -> bool | None:
    """Read a flag of the body; None if it is absent or null."""
    return None if body.values.get(name) is None else body.flag(name)


__getattr__ = renamed_in(__name__)
