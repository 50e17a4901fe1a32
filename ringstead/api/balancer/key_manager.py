"""The Key Manager API, for certificates and for what stacks hold.

Octavia's listeners name certificates by Barbican's URLs, and cloud-provider-openstack asks Barbican whether one exists. So a
secret here is a certificate with its key. It is stored in one request, and its payload can't be read back.

Other secrets and generic containers are made and deleted by stacks, and are only read here.
"""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from ringstead.api.core.call import BODY_BYTES_MAX, Call, Json, json_response
from ringstead.api.core.errors import ApiError
from ringstead.api.core.lists import filtered, ordered, page
from ringstead.api.core.routes import Api, Routes, Rule
from ringstead.api.network.collection import scope
from scheduler.answers.networks import SecretContainer, StackSecret
from scheduler.answers.octavia import time_text
from scheduler.errors import ErrorKind, ServiceError
from scheduler.records.network.balancers import CertificateRecord
from scheduler.requests.certificates import (
    CreateCertificate,
    DeleteCertificate,
    ListCertificates,
    ListSecretContainers,
    ReadStackSecret,
    ShowStackSecret,
)
from scheduler.transactions.display_names import displayed
from storage_node.http_phrases import phrase_of

_LABELS: Final = ("algorithm", "bit_length", "mode", "secret_type", "payload_content_type")
"""Barbican stores these without acting on them, and its client always sends some."""

routes = Routes()


def barbican_body(error: ApiError) -> Json:
    """The error as Barbican writes it."""
    return {"code": error.status, "title": phrase_of(error.status), "description": str(error)}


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


def _secret(call: Call, record: CertificateRecord | StackSecret) -> Json:
    labels = record.labels
    return {
        **{name: labels.get(name) for name in ("algorithm", "mode")},
        "bit_length": int(labels["bit_length"]) if "bit_length" in labels else None,
        "creator_id": None,
        **dict.fromkeys(("created", "updated"), time_text(record.created_s)),
        "secret_ref": f"{call.url}/keymanager/v1/secrets/{record.id}",
        "name": record.name if isinstance(record, StackSecret) else displayed(record),
        "status": "ACTIVE",
        "secret_type": labels.get("secret_type", "opaque"),
        "content_types": {"default": labels.get("payload_content_type", "application/octet-stream")},
        "expiration": time_text(record.expires_s) if record.expires_s else None,
    }


async def _find(call: Call) -> CertificateRecord | StackSecret:
    for each in await call.ask(ListCertificates(scope(call), call.path("secret"), with_balancers=False)):
        return each.record
    return await call.ask(ShowStackSecret(call.path("secret"), call.project))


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
async def read_payload(call: Call) -> Response:
    """Members may read a stack's secret, but not with a restricted credential. Nobody may read a certificate."""
    found = await _find(call)
    if not isinstance(found, StackSecret):
        raise ApiError(403, "a certificate's private key can't be read back")
    content = await call.ask(ReadStackSecret(found.id, call.project))
    is_text = found.labels.get("payload_content_type", "").startswith("text/plain")
    media_type = "text/plain" if is_text else "application/octet-stream"
    headers = {"Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    return Response(content, media_type=media_type, headers=headers)


@routes.delete("/v1/secrets/{secret}", Rule.MEMBER, 204)
async def delete_secret(call: Call) -> None:
    """Delete a secret that no listener uses."""
    record = await _find(call)
    if isinstance(record, StackSecret):
        raise ApiError(409, "this secret belongs to a stack; remove it from the template, or delete the stack")
    await call.ask(DeleteCertificate(record.id, record.project))


def _container(call: Call, container: SecretContainer) -> Json:
    root = f"{call.url}/keymanager/v1"
    secrets = [{"name": name, "secret_ref": f"{root}/secrets/{each}"} for name, each in container.secrets.items()]
    return {
        "container_ref": f"{root}/containers/{container.id}",
        "name": container.name,
        "type": "generic",
        "status": "ACTIVE",
        "creator_id": None,
        **dict.fromkeys(("created", "updated"), time_text(container.created_s)),
        "secret_refs": secrets,
        "consumers": [],
    }


@routes.get("/v1/containers", Rule.READER)
async def list_containers(call: Call) -> Json:
    """List the generic containers of the project's stacks."""
    listed = await call.ask(ListSecretContainers(call.project))
    items = [{"id": each.id, **_container(call, each)} for each in listed]
    matching = ordered(call, filtered(call, items, "name", "type"))
    found = page(call, matching)
    containers = [{name: value for name, value in each.items() if name != "id"} for each in found.items]
    return {"containers": containers, "total": len(matching), **({"next": call.url + found.next} if found.next else {})}


@routes.get("/v1/containers/{container}", Rule.READER)
async def show_container(call: Call) -> Json:
    """Show a generic container of one of the project's stacks."""
    for each in await call.ask(ListSecretContainers(call.project, call.path("container"))):
        return _container(call, each)
    raise ApiError(404, f"there is no container {call.path('container')}")


API: Final = Api("keymanager", [routes], barbican_body)
