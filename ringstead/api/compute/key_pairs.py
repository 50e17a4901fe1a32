"""Key pairs. In Nova they belong to a user; here to the project, as on the command line."""

from __future__ import annotations

import base64
import hashlib

from starlette.responses import Response

from ringstead.api.compute.versions import PREFIX, at_least, since
from ringstead.api.core.call import Call, Json, json_response, time_us
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import listing
from ringstead.api.core.routes import Routes, Rule
from scheduler.first_boot import keys
from scheduler.records.first_boot import KeyPairRecord
from scheduler.service.key_pairs import CreateKeyPair, DeleteKeyPair, ListKeyPairs, ShowKeyPair

routes = Routes(f"{PREFIX}/os-keypairs")


def _project(call: Call, fields: Fields) -> str:
    if fields.text("user_id", "") not in ("", call.user.full_name):
        raise fields.wrong("user_id", "is not supported: key pairs belong to the project")
    return call.project


def _view(call: Call, pair: KeyPairRecord) -> Json:
    digest = hashlib.md5(base64.b64decode(pair.public_key.split()[1]), usedforsecurity=False).digest()
    return {"name": pair.name, "public_key": pair.public_key, "fingerprint": digest.hex(":")} | since(
        call, 2, type="ssh"
    )


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    pairs = await call.ask(ListKeyPairs(_project(call, call.query)))
    found = listing(call, "keypairs", [_view(call, pair) for pair in pairs], "name")
    return found | {"keypairs": [{"keypair": view} for view in found["keypairs"]]}


@routes.post("", Rule.MEMBER)
async def _create(call: Call) -> Response:
    body = (await call.body("keypair")).only("name", "public_key", "user_id", type="ssh")
    public, more = body.text("public_key", "", chars_max=keys.TEXT_BYTES_MAX), {"user_id": call.user.full_name}
    if body.values.get("public_key") is None:
        key, more["private_key"] = keys.generate(body.text("name"))
        public = key.line
    pair = await call.ask(CreateKeyPair(body.text("name"), _project(call, body), public, verbatim=True))
    return json_response({"keypair": _view(call, pair) | more}, 201 if at_least(call, 2) else 200)


@routes.get("/{keypair}", Rule.READER)
async def _show(call: Call) -> Json:
    pair = await call.ask(ShowKeyPair(call.path("keypair"), _project(call, call.query)))
    return {"keypair": _view(call, pair) | {"created_at": time_us(pair.created_s), "deleted": False}}


@routes.delete("/{keypair}", Rule.MEMBER)
async def _delete(call: Call) -> Response:
    await call.ask(DeleteKeyPair(call.path("keypair"), _project(call, call.query)))
    return Response(status_code=204 if at_least(call, 2) else 202)
