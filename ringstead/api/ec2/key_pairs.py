"""EC2's key pairs."""

from __future__ import annotations

from functools import partial
from typing import Final

from ringstead.api.core.call import Call, Json, time_z
from ringstead.api.core.fields import Fields
from ringstead.api.core.routes import Rule
from ringstead.api.ec2.protocol import DONE, Actions
from ringstead.api.ec2.resources import Ec2Resource, ec2_id, tag_set, wanted_tags
from scheduler.first_boot.keys import generate, public_keys
from scheduler.parsing.parser_pool import run_parser
from scheduler.records.compute.first_boot import KeyPairRecord
from scheduler.requests.guests import CreateKeyPair, DeleteKeyPair, ListKeyPairs

KEY_CHARS_MAX: Final = 32 * 1024

actions = Actions()


def _names(record: KeyPairRecord) -> Json:
    return {
        "keyPairId": ec2_id("key", record.id),
        "keyName": record.name,
        "keyFingerprint": record.fingerprint,
        "tagSet": tag_set(record.metadata),
    }


def _view(record: KeyPairRecord) -> Json:
    key_type = public_keys(record.public_key)[0].line.split()[0].removeprefix("ssh-")
    return {
        **_names(record),
        "keyType": key_type,
        "publicKey": record.public_key,
        "createTime": time_z(record.created_s),
    }


async def _load(call: Call) -> list[tuple[KeyPairRecord, Json]]:
    return [(record, _view(record)) for record in await call.ask(ListKeyPairs(call.project))]


_FILTERS: Final = {
    "fingerprint": "keyFingerprint",
    "key-name": "keyName",
    "key-pair-id": "keyPairId",
    "key-type": "keyType",
}
KEY_PAIRS: Final = Ec2Resource("InvalidKeyPair.NotFound", "keyPairId", _FILTERS, _load)


@actions.add("DescribeKeyPairs", Rule.READER, "Filter KeyName KeyPairId IncludePublicKey")
async def _describe(call: Call, given: Fields) -> Json:
    return await KEY_PAIRS.describe(call, given, "keySet", KeyName="keyName", KeyPairId="keyPairId")


@actions.add("CreateKeyPair", Rule.MEMBER, "KeyName KeyType TagSpecification", KeyFormat="pem")
async def _create(call: Call, given: Fields) -> Json:
    rsa = given.choice("KeyType", ("ed25519", "rsa"), "ed25519") == "rsa"
    make = partial(generate, given.text("KeyName"), rsa=rsa)
    public, private = await run_parser(make, project=call.project, what="the new key") if rsa else make()
    record = await call.ask(
        CreateKeyPair(given.text("KeyName"), call.project, public.line, metadata=wanted_tags(given, "key-pair"))
    )
    return {**_names(record), "keyMaterial": private}


@actions.add("ImportKeyPair", Rule.MEMBER, "KeyName PublicKeyMaterial TagSpecification")
async def _import(call: Call, given: Fields) -> Json:
    text = given.binary("PublicKeyMaterial", KEY_CHARS_MAX).decode("utf-8-sig", "replace")
    tags = wanted_tags(given, "key-pair")
    return _names(
        await call.ask(CreateKeyPair(given.text("KeyName"), call.project, text, verbatim=True, metadata=tags))
    )


@actions.add("DeleteKeyPair", Rule.MEMBER, "KeyName KeyPairId")
async def _delete(call: Call, given: Fields) -> Json:
    """Delete a key pair. As at AWS, one that is not there is no error."""
    key, value = ("keyPairId", given.text("KeyPairId")) if "KeyPairId" in given else ("keyName", given.text("KeyName"))
    for record, view in await _load(call):
        if view[key] == value:
            await call.ask(DeleteKeyPair(record.id, call.project))
    return DONE
