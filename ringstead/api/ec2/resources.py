"""What all kinds of EC2 resources share: IDs, lookup, tags, filters and pages.

An EC2 ID is a prefix and the first 17 digits of the record's UUID, so there is no table of IDs and people can match the two.
Everything is looked up in the list of the caller's project: as at AWS, even an administrator's key sees one account.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from ringstead.api.core.call import Call, Json
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.patterns import matching_globs
from ringstead.api.ec2.protocol import as_text
from scheduler.formats.public_names import ec2_id as ec2_id

R = TypeVar("R")
LISTING: Final = "Filter MaxResults NextToken"
PAGE_ITEMS_MAX: Final = 1000
FILTER_VALUES_MAX: Final = 200
"""In one request, as at AWS."""
ROOT_TAG: Final = "aws:root-disk:"
"""Begins the keys of a server's metadata that are tags of its root disk. EC2 reserves `aws:` for itself."""
_TAG_FILTERS: Final = {"tag-key": "tagSet.key", "tag-value": "tagSet.value"}


@dataclass(frozen=True)
class Ec2Resource(Generic[R]):
    """One kind of resource.

    missing   the error code for one that does not exist
    key       the field of a view that has its ID
    filters   for each filter, the dotted path of its field in a view
    load      those of the caller's project, each as its record and its view
    """

    missing: str
    key: str
    filters: Mapping[str, str]
    load: Callable[[Call], Awaitable[list[tuple[R, Json]]]]

    async def find(self, call: Call, value: str, key: str = "") -> tuple[R, Json]:
        """Look up by its ID, or by another field."""
        return self.chosen(await self.load(call), [value], key)[0]

    def chosen(self, things: list[tuple[R, Json]], values: Iterable[str], key: str = "") -> list[tuple[R, Json]]:
        """The resources with these IDs, each once. All must exist."""
        known = {thing[1][key or self.key]: thing for thing in things}
        try:
            return [known[value] for value in dict.fromkeys(values)]
        except KeyError as error:
            raise ApiError(400, f"{error} does not exist in this project", self.missing) from None

    async def describe(self, call: Call, given: Fields, name: str, **selectors: str) -> Json:
        """A Describe answer. `selectors` has the field for each parameter that names resources."""
        things = await self.load(call)
        named = [one for each, key in selectors.items() for one in self.chosen(things, given.texts(each), key)]
        views = {view[self.key]: view for _, view in named or things}
        return await page(call, given, name, views, self.filters)


async def page(call: Call, given: Fields, name: str, views: Mapping[str, Json], filters: Mapping[str, str]) -> Json:
    """The views that pass all filters. The token is the last key, so it outlasts deletions."""
    entries = given.parts("Filter")
    if sum(len(entry.texts("Value")) for entry in entries) > FILTER_VALUES_MAX:
        raise ApiError(400, f"filters can have {FILTER_VALUES_MAX} values together", "FilterLimitExceeded")
    after = given.text("NextToken", "", chars_max=1024)
    views = {key: view for key, view in views.items() if key > after}
    for entry in entries:
        views = await _passing(call, entry, views, {**filters, **_TAG_FILTERS})
    keys = sorted(views)
    size = given.integer("MaxResults", len(keys), minimum=1, maximum=PAGE_ITEMS_MAX)
    return {name: [views[key] for key in keys[:size]], "nextToken": keys[size - 1] if len(keys) > size else None}


async def _passing(call: Call, entry: Fields, views: Mapping[str, Json], filters: Mapping[str, str]) -> dict[str, Json]:
    """The views that pass one filter."""
    name = entry.only("Name", "Value").text("Name", chars_max=300)
    if name not in filters and not name.startswith("tag:"):
        raise ApiError(400, f"the filter {name!r} is not supported; there are {', '.join(filters)} and tag:KEY")

    def values_of(view: Json) -> Iterable[str]:
        tagged = (tag["value"] for tag in view.get("tagSet", ()) if tag["key"] == name[4:])
        return _at(view, filters[name].split(".")) if name in filters else tagged

    values = {key: set(values_of(view)) for key, view in views.items()}
    globs = [_as_glob(value) for value in entry.texts("Value")]
    wanted = await matching_globs(globs, set[str]().union(*values.values()), call.project)
    return {key: view for key, view in views.items() if not wanted.isdisjoint(values[key])}


def _as_glob(value: str) -> str:
    """EC2 has `*` and `?`, a backslash before a literal one, and no sets."""
    return re.sub(r"\\([*?\\])|(\[)", lambda found: f"[{found[1] or found[2]}]", value)


def _at(value: object, path: list[str]) -> Iterator[str]:
    if isinstance(value, list):
        for each in value:
            yield from _at(each, path)
    elif isinstance(value, dict):
        yield from _at(value.get(path[0]), path[1:])
    elif value is not None:
        yield as_text(value)


def repeatable_id(call: Call, given: Fields, number: int = 0) -> str:
    """The id is the same for the same ClientToken, so that a repeated request creates nothing twice."""
    token = given.text("ClientToken", "") or call.request_id
    return str(uuid.uuid5(uuid.NAMESPACE_OID, f"{call.project}/{given.text('Action')}/{number}/{token}"))


def tag_set(tags: Mapping[str, str], name: str = "") -> list[Json]:
    """What was named through another API has its name as the tag Name."""
    return [{"key": key, "value": value} for key, value in {**({"Name": name} if name else {}), **tags}.items()]


def wanted_tags(given: Fields, resource_type: str, *other_types: str) -> dict[str, str]:
    """The tags that a request gives to what it creates. It may also have tags for `other_types`."""
    tags: dict[str, str] = {}
    for entry in given.parts("TagSpecification"):
        if entry.only("ResourceType", "Tag").choice("ResourceType", (resource_type, *other_types)) == resource_type:
            tags |= named_tags(entry)
    return tags


def named_tags(given: Fields) -> dict[str, str]:
    tags = {tag.only("Key", "Value").text("Key"): tag.text("Value", "") for tag in given.parts("Tag")}
    if any(not key or key.startswith(ROOT_TAG) for key in tags):
        raise given.wrong("Tag", f"needs a key, which can't begin with {ROOT_TAG}")
    return tags


def for_root_disk(tags: Mapping[str, str]) -> dict[str, str]:
    """Return a root disk's tags as its server's metadata have them.

    The bare ROOT_TAG stays, since Terraform deletes old tags first.
    """
    return {ROOT_TAG: "", **{ROOT_TAG + key: value for key, value in tags.items()}} if tags else {}


def as_words(tags: Mapping[str, str]) -> tuple[str, ...]:
    """Network resources have plain tags, so theirs are KEY=VALUE."""
    if any("=" in key for key in tags):
        raise ApiError(400, "the tag keys of network resources can't contain =")
    return tuple(f"{key}={value}" if value else key for key, value in tags.items())


def from_words(words: Iterable[str]) -> dict[str, str]:
    return dict(word.partition("=")[::2] for word in words)
