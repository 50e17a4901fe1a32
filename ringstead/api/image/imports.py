"""The routes of Glance's interoperable import: `glance-direct` from a staged file, and `web-download` from a URL."""

from __future__ import annotations

from ringstead.api.core.call import Call
from ringstead.api.core.cloud import searched_project
from ringstead.api.core.routes import Routes, Rule
from ringstead.api.image.images import image_of, upload_file
from scheduler.images.allow_list import URL_CHARACTERS_MAX
from scheduler.requests.images import ImportImage, ImportStagedImage

routes = Routes("/v2")


@routes.put("/images/{image}/stage", Rule.MEMBER, 204)
async def stage_file(call: Call) -> None:
    """The image is `uploading` afterwards."""
    await upload_file(call, stage=True)


@routes.post("/images/{image}/import", Rule.MEMBER, 202)
async def import_image(call: Call) -> None:
    """There is one store, so `all_stores` and `all_stores_must_succeed` hold whatever their values."""
    image = await image_of(call)
    method = (await call.body()).only("method", "all_stores", "all_stores_must_succeed", stores=[]).part("method")
    if method.choice("name", ("glance-direct", "web-download")) == "glance-direct":
        await call.ask(ImportStagedImage(image.id, searched_project(call)))
    else:
        await call.ask(ImportImage(image.id, searched_project(call), method.text("uri", chars_max=URL_CHARACTERS_MAX)))
