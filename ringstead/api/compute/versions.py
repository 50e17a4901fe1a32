"""Microversions of Compute, after the history in Nova's `api_version_request` module.

Every route that exists here answers in the form of the version that was asked for. What a version added for a feature that
Ringstead lacks is refused by name, as Nova does with a driver that lacks it.

Rejected: offering 2.1 alone. Terraform sends 2.52 for tags without asking, and clients hide descriptions and locks.
"""

from __future__ import annotations

from typing import Final

from ringstead.api.core.call import Call, Json
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Routes, Rule, dotted

PREFIX: Final = "/v2.1"
OLD_PREFIX: Final = "/v2"
"""v2.0 is v2.1 without microversions, as in Nova."""
LOWEST: Final = (2, 1)
HIGHEST: Final = (2, 79)
UPDATED: Final = "2013-07-23T11:33:21Z"
"""The date that every Nova gives for v2.1."""

routes = Routes()


def at_least(call: Call, minor: int) -> bool:
    """Whether the client asked for 2.`minor` or later."""
    return call.version[1] >= minor


def since(call: Call, minor: int, **fields: object) -> Json:
    """Fields of an answer that 2.`minor` added."""
    return fields if at_least(call, minor) else {}


def offered(call: Call, fields: Fields, **minors: int) -> list[str]:
    """The names of request fields that later versions added. Refuses one that is too new for the client's version."""
    for name, minor in minors.items():
        if fields.values.get(name) is not None and not at_least(call, minor):
            raise fields.wrong(name, f"needs microversion 2.{minor} or later")
    return list(minors)


def links(call: Call, path: str) -> list[Json]:
    """The links of a server, flavor or image. Nova's bookmarks have no version and lead to a 300; these can be followed."""
    href = f"{call.url}/compute{PREFIX}/{path}"
    return [{"rel": "self", "href": href}, {"rel": "bookmark", "href": href}]


def reference(call: Call, collection: str, key: str) -> Json:
    """How an answer names a server, flavor or image that it refers to."""
    return {"id": key, "links": [{"rel": "bookmark", "href": f"{call.url}/compute{PREFIX}/{collection}/{key}"}]}


def _document(call: Call, *, is_old: bool) -> Json:
    return {
        "id": "v2.0" if is_old else "v2.1",
        "status": "SUPPORTED" if is_old else "CURRENT",
        "version": "" if is_old else dotted(HIGHEST),
        "min_version": "" if is_old else dotted(LOWEST),
        "updated": "2011-01-21T11:33:21Z" if is_old else UPDATED,
        "links": [{"rel": "self", "href": f"{call.url}/compute{OLD_PREFIX if is_old else PREFIX}/"}],
    }


def _described(call: Call, *, is_old: bool) -> Json:
    document, number = _document(call, is_old=is_old), "2" if is_old else "2.1"
    manual = {"rel": "describedby", "type": "text/html", "href": "https://docs.openstack.org/api-ref/compute/"}
    media = {"base": "application/json", "type": f"application/vnd.openstack.compute+json;version={number}"}
    return {"version": document | {"links": [*document["links"], manual], "media-types": [media]}}


@routes.get("", Rule.PUBLIC)
async def _list_versions(call: Call) -> Json:
    return {"versions": [_document(call, is_old=True), _document(call, is_old=False)]}


@routes.get(PREFIX, Rule.PUBLIC)
@routes.get(f"{PREFIX}/", Rule.PUBLIC)
async def _show_version(call: Call) -> Json:
    return _described(call, is_old=False)


@routes.get(OLD_PREFIX, Rule.PUBLIC)
@routes.get(f"{OLD_PREFIX}/", Rule.PUBLIC)
async def _show_old_version(call: Call) -> Json:
    return _described(call, is_old=True)
