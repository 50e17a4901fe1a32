"""The Key Manager API, for certificates only.

Octavia's listeners name certificates by Barbican's URLs, and cloud-provider-openstack asks Barbican whether one exists. So a
secret here is a certificate with its key. It is stored in one request, and its payload can't be read back.
"""

from __future__ import annotations

from http import HTTPStatus
from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import BODY_BYTES_MAX, Call, Json, json_response
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered, ordered, page
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.network.collection import scope
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.balancers import CertificateRecord
from scheduler.requests.answers.octavia import time_text
from scheduler.requests.certificates import CreateCertificate, DeleteCertificate, ListCertificates
from scheduler.transactions.display_names import displayed

_LABELS: Final = ("algorithm", "bit_length", "mode", "secret_type", "payload_content_type")
"""Barbican stores these without acting on them, and its client always sends some."""

routes = Routes()


def barbican_body(error: ApiError) -> Json:
    """The error as Barbican writes it."""
    return {"code": error.status, "title": HTTPStatus(error.status).phrase, "description": str(error)}


@routes.get("/v1", Rule.PUBLIC)
@routes.get("/v1/", Rule.PUBLIC)
async def version(call: Call) -> Json:
    """This API has no microversions."""
    links = [{"rel": "self", "href": f"{call.url}/keymanager/v1/"}]
    media = [{"base": "application/json", "type": "application/vnd.openstack.key-manager-v1+json"}]
    return {"version": {"id": "v1", "status": "stable", "links": links, "media-types": media}}


@routes.get("/", Rule.PUBLIC, 300)
async def versions(call: Call) -> Json:
    return {"versions": {"values": [(await version(call))["version"]]}}


def _secret(call: Call, record: CertificateRecord) -> Json:
    labels = record.labels
    return {
        **{name: labels.get(name) for name in ("algorithm", "mode")},
        "bit_length": int(labels["bit_length"]) if "bit_length" in labels else None,
        "creator_id": None,
        **dict.fromkeys(("created", "updated"), time_text(record.created_s)),
        "secret_ref": f"{call.url}/keymanager/v1/secrets/{record.id}",
        "name": displayed(record),
        "status": "ACTIVE",
        "secret_type": labels.get("secret_type", "opaque"),
        "content_types": {"default": labels.get("payload_content_type", "application/octet-stream")},
        "expiration": time_text(record.expires_s),
    }


async def _find(call: Call) -> CertificateRecord:
    for each in await call.ask(ListCertificates(scope(call), call.path("secret"), with_balancers=False)):
        return each.record
    raise ApiError(404, f"there is no secret {call.path('secret')}")


@routes.get("/v1/secrets", Rule.READER)
async def list_secrets(call: Call) -> Json:
    """List the secrets of the caller's project."""
    listed = await call.ask(ListCertificates(call.project))
    items = [{"id": each.record.id, **_secret(call, each.record)} for each in listed]
    matching = ordered(call, filtered(call, items, "name", "secret_type"))
    found = page(call, matching)
    secrets = [{name: value for name, value in each.items() if name != "id"} for each in found.items]
    return {"secrets": secrets, "total": len(matching), **({"next": call.url + found.next} if found.next else {})}


@routes.post("/v1/secrets", Rule.MEMBER, 201)
@routes.post("/v1/secrets/", Rule.MEMBER, 201)  # as python-barbicanclient asks
async def create_secret(call: Call) -> Response:
    """The payload is PEM, or PKCS#12 without a passphrase in Base64."""
    body = (await call.body()).only("name", "payload", "payload_content_encoding", *_LABELS)
    if not body.values.get("payload"):
        raise body.wrong(
            "payload", "is required: a secret here is a TLS certificate with its key, stored in one request"
        )
    if body.choice("payload_content_encoding", ("base64",), ""):
        content = body.binary("payload", BODY_BYTES_MAX)
    else:
        content = body.text("payload", chars_max=BODY_BYTES_MAX).encode()
    given = (name for name in _LABELS if body.values.get(name))
    labels = {name: str(body.integer(name)) if name == "bit_length" else body.text(name) for name in given}
    wanted = CreateCertificate(body.text("name", ""), call.project, content, any_name=True, labels=labels)
    try:
        record = await call.ask(wanted)
    except ServiceError as error:
        if error.kind is not ErrorKind.INVALID:
            raise
        raise ApiError(400, f"secrets here are only TLS certificates with their keys: {error}") from None
    url = _secret(call, record)["secret_ref"]
    return json_response({"secret_ref": url}, 201, {"Location": url})


@routes.get("/v1/secrets/{secret}", Rule.READER)
async def show_secret(call: Call) -> Json:
    """The answer omits the payload."""
    return _secret(call, await _find(call))


@routes.get("/v1/secrets/{secret}/payload", Rule.READER)
async def refuse_payload(call: Call) -> None:
    """Nobody may read a payload."""
    await _find(call)
    raise ApiError(403, "a certificate's private key can't be read back")


@routes.delete("/v1/secrets/{secret}", Rule.MEMBER, 204)
async def delete_secret(call: Call) -> None:
    """Delete a secret that no listener uses."""
    record = await _find(call)
    await call.ask(DeleteCertificate(record.id, record.project))


@routes.get("/v1/containers", Rule.READER)
async def list_containers(call: Call) -> Json:
    """There are none. After a 404, `openstack project cleanup` would skip the secrets too."""
    return {"containers": [], "total": 0}


API: Final = Api("keymanager", [routes], barbican_body)
