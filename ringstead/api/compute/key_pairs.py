"""Key pairs. In Nova they belong to a user; here to the project, as on the command line."""

from __future__ import annotations

import base64
import hashlib
from functools import partial

from starlette.responses import Response

from ringstead.api.compute.versions import PREFIX, at_least, since
from ringstead.api.core.call import Call, Json, json_response, time_us
from ringstead.api.core.fields import Fields
from ringstead.api.core.lists import listing
from ringstead.api.core.routes import Routes, Rule
from scheduler.first_boot import certificates, keys
from scheduler.parsing.parser_pool import run_parser
from scheduler.records.compute.first_boot import KeyPairRecord
from scheduler.requests.guests import CreateKeyPair, DeleteKeyPair, ListKeyPairs, ShowKeyPair

routes = Routes(f"{PREFIX}/os-keypairs")


def _project(call: Call, fields: Fields) -> str:
    if fields.text("user_id", "") not in ("", call.user.full_name):
        raise fields.wrong("user_id", "is not supported: key pairs belong to the project")
    return call.project


def _view(call: Call, pair: KeyPairRecord) -> Json:
    if pair.certificate:
        digest = hashlib.sha1(certificates.der_of(pair.certificate), usedforsecurity=False).digest()
    else:
        first = keys.public_keys(pair.public_key)[0].line
        digest = hashlib.md5(base64.b64decode(first.split()[1]), usedforsecurity=False).digest()
    view = {"name": pair.name, "public_key": pair.certificate or pair.public_key, "fingerprint": digest.hex(":")}
    return view | since(call, 2, type="x509" if pair.certificate else "ssh")


@routes.get("", Rule.READER)
async def _list(call: Call) -> Json:
    pairs = await call.ask(ListKeyPairs(_project(call, call.query)))
    found = listing(call, "keypairs", [_view(call, pair) for pair in pairs], "name")
    return found | {"keypairs": [{"keypair": view} for view in found["keypairs"]]}


@routes.post("", Rule.MEMBER)
async def _create(call: Call) -> Response:
    body = (await call.body("keypair")).only("name", "public_key", "user_id", "type")
    is_x509 = body.choice("type", ("ssh", "x509") if at_least(call, 2) else ("ssh",), "ssh") == "x509"
    public, more = body.text("public_key", "", chars_max=keys.TEXT_BYTES_MAX), {"user_id": call.user.full_name}
    if body.values.get("public_key") is None and is_x509:
        make = partial(certificates.generate, call.user.name, call.backend.clock())
        public, more["private_key"] = await run_parser(make, project=call.project, what="the new key")
    elif body.values.get("public_key") is None:
        key, more["private_key"] = keys.generate(body.text("name"))
        public = key.line
    pair = await call.ask(CreateKeyPair(body.text("name"), _project(call, body), public, verbatim=True, x509=is_x509))
    return json_response({"keypair": _view(call, pair) | more}, 201 if at_least(call, 2) else 200)


@routes.get("/{keypair}", Rule.READER)
async def _show(call: Call) -> Json:
    pair = await call.ask(ShowKeyPair(call.path("keypair"), _project(call, call.query)))
    more = {
        "id": int.from_bytes(hashlib.sha256(pair.id.encode()).digest()[:4], "big") >> 1,  # Nova has a number here
        "user_id": pair.creator or call.user.full_name,
        "created_at": time_us(pair.created_s),
        "updated_at": None,
        "deleted": False,
        "deleted_at": None,
    }
    return {"keypair": _view(call, pair) | more}


@routes.delete("/{keypair}", Rule.MEMBER)
async def _delete(call: Call) -> Response:
    await call.ask(DeleteKeyPair(call.path("keypair"), _project(call, call.query)))
    return Response(status_code=204 if at_least(call, 2) else 202)
