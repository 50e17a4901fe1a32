"""The Bare Metal API: its version documents and its errors. Paths without /v1 are the bookmarks in its links."""

from __future__ import annotations

import json
from typing import Final

from ringstead.api.alarming.api import aodh_body
from ringstead.api.baremetal.forms import links
from ringstead.api.core.call import Call, Json
from ringstead.api.core.discovery import routes_beside
from ringstead.api.core.errors import ApiError
from ringstead.api.core.routes import Api, Routes, Rule, dotted

VERSIONS: Final = ((1, 1), (1, 81))
routes = Routes()


def _error_body(error: ApiError) -> Json:
    """Return the body of an error as Ironic writes it: that of Aodh, but as JSON inside of JSON."""
    return {"error_message": json.dumps(aodh_body(error)["error_message"])}


def _version(call: Call) -> Json:
    """Describe version 1 of the API, with its range of microversions."""
    lowest, highest = map(dotted, VERSIONS)
    own = [{"href": f"{call.url}/baremetal/v1/", "rel": "self"}]
    return {"id": "v1", "links": own, "status": "CURRENT", "min_version": lowest, "version": highest}


@routes.get("/", Rule.PUBLIC)
async def list_versions(call: Call) -> Json:
    about = {"name": "OpenStack Ironic API", "description": "The physical machines of a Ringstead cluster."}
    return about | {"default_version": _version(call), "versions": [_version(call)]}


@routes.get("/v1", Rule.PUBLIC)
@routes.get("/v1/", Rule.PUBLIC)
async def show_version(call: Call) -> Json:
    return {
        "id": "v1",
        "version": _version(call),
        "links": _version(call)["links"],
        "media_types": [{"base": "application/json", "type": "application/vnd.openstack.ironic.v1+json"}],
        **{name: links(call, f"{name}/") for name in ("chassis", "drivers", "nodes", "ports")},
    }


API: Final = Api(
    "baremetal",
    [routes, *routes_beside(__name__, Routes)],
    _error_body,
    VERSIONS,
    old_prefix=("", "/v1"),
    old_header="X-OpenStack-Ironic-API",
    states_range=True,
)
