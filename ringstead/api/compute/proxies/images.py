"""Images in Nova's form. Its metadata are Glance's properties."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from ringstead.api.compute.filters import period
from ringstead.api.compute.proxies import LAST
from ringstead.api.compute.versions import PREFIX, links
from ringstead.api.core.call import Call, Json
from ringstead.api.core.cloud import PAGING, add_metadata_routes, searched_project
from ringstead.api.core.errors import ApiError
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import listing, ordered
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.image.document import READ_ONLY, WRITABLE, document_of, patched
from ringstead.api.image.images import image_of
from scheduler.lifecycle.images.image_catalog import ImageSettings
from scheduler.lifecycle.servers.labels import Labels
from scheduler.records.types import ImageRecord
from scheduler.requests.images import DeleteImage, ListImages, UpdateImage

_STATUS: Final = {"active": ("ACTIVE", 100), "queued": ("SAVING", 25), "saving": ("SAVING", 50), "killed": ("ERROR", 0)}
"""With the progress that Nova gives for each."""
_PROPERTY: Final = "property-"

routes = Routes(PREFIX, until=LAST)
metadata_routes = Routes(PREFIX, until=(2, 38))


def _view(call: Call, image: ImageRecord) -> Json:
    document = document_of(image)
    status, progress = _STATUS.get(document["status"], ("UNKNOWN", 0))
    glance = {
        "rel": "alternate",
        "type": "application/vnd.openstack.image",
        "href": f"{call.url}/image/v2/images/{image.id}",
    }
    server = image.properties.get("instance_uuid")
    return {
        "id": image.id,
        "name": document["name"],
        "status": status,
        "progress": progress,
        "minRam": document["min_ram"],
        "minDisk": document["min_disk"],
        "metadata": dict(image.properties),
        "created": document["created_at"],
        "updated": document["updated_at"],
        "OS-EXT-IMG-SIZE:size": document["size"] or 0,
        "links": [*links(call, f"images/{image.id}"), glance],
        **({"server": {"id": server, "links": links(call, f"servers/{server}")}} if server else {}),
    }


def _test(query: Fields, name: str) -> Callable[[Json], bool]:
    text = query.text(name, chars_max=1024)
    match name:
        case "name":
            return lambda view: view["name"] == text
        case "status":
            return lambda view: view["status"] == text.upper()
        case "server":
            return lambda view: view["metadata"].get("instance_uuid") == text.rpartition("/")[2]
        case "type":
            return lambda view: view["metadata"].get("image_type") == text.lower()
        case "minRam" | "minDisk":
            return lambda view: view[name] >= query.integer(name)
        case _ if name.startswith(_PROPERTY):
            return lambda view: view["metadata"].get(name.removeprefix(_PROPERTY)) == text
    raise query.wrong(name[:60], "is not supported as a filter")


@routes.get("/images/detail", Rule.READER)
async def _list_details(call: Call) -> Json:
    tests = [_test(call.query, name) for name in call.query.values.keys() - {*PAGING, "changes-since"}]
    first_s, _ = period(call.query)
    images = sorted(await call.ask(ListImages(searched_project(call))), key=lambda image: -image.created_s)
    views = [_view(call, each) for each in images if not each.hidden and (each.updated_s or each.created_s) >= first_s]
    return listing(call, "images", ordered(call, [view for view in views if all(test(view) for test in tests)], "desc"))


@routes.get("/images", Rule.READER)
async def _list(call: Call) -> Json:
    found = await _list_details(call)
    return found | {"images": [{key: view[key] for key in ("id", "name", "links")} for view in found["images"]]}


@routes.get("/images/{image}", Rule.READER)
async def _show(call: Call) -> Json:
    return {"image": _view(call, await image_of(call))}


@routes.delete("/images/{image}", Rule.MEMBER, 204)
async def _delete(call: Call) -> None:
    await call.ask(DeleteImage((await image_of(call)).id, searched_project(call)))


async def _metadata(call: Call) -> Mapping[str, str]:
    return (await image_of(call)).properties


async def _change_metadata(call: Call, labels: Labels) -> Mapping[str, str]:
    """Change an image's metadata by a patch of the Image API.

    So its checks hold, and properties such as the firmware take effect.
    """
    if reserved := labels.metadata.keys() & {*WRITABLE, *READ_ONLY}:
        raise ApiError(400, f"{min(reserved)} is a field of the image, and can't be a key of its metadata")

    def step(operation: str, key: str) -> Fields:
        path = "/" + key.replace("~", "~0").replace("/", "~1")
        return Fields({"op": operation, "path": path, "value": labels.metadata.get(key)})

    def edit(before: ImageSettings) -> ImageSettings:
        removed = [key for key in before.properties if labels.clear_metadata or key in labels.remove_keys]
        return patched(before, [*(step("remove", key) for key in removed), *(step("add", k) for k in labels.metadata)])

    return (await call.ask(UpdateImage((await image_of(call)).id, searched_project(call), edit))).properties


add_metadata_routes(metadata_routes, "/images/{image}", _metadata, _change_metadata, 204)
