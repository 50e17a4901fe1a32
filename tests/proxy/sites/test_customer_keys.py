"""Objects with SSE-C travel as ciphertext, and the target checks what comes with a replica."""

import base64
import hashlib
from contextlib import aclosing

import msgpack
import pytest
from botocore.exceptions import ClientError

from proxy.s3.replica_extras import CUSTOMER_ALGORITHM, Extras, pack_extras, unpack_extras
from proxy.s3.request.replicas import ReplicaWrite, Verb
from proxy.sites.client import body_headers
from proxy.store.encryption.data_keys import DataKey
from proxy.store.envelope import ENCRYPTION, BucketEncryption, Encryption, Mode, pack_bucket_encryption
from proxy.store.model import SYMLINK, ObjectInfo, Provenance, Undecryptable
from proxy.store.policies.policy import STORAGE_POLICY, pack_policy
from proxy.store.reads.symlinks import Symlink, symlink_of
from tests.proxy.sites.swift import failures
from tests.support.bodies import CODED, MIB, layouts_of, some_bytes
from tests.support.sites import running_site

KEY = {
    "SSECustomerAlgorithm": "AES256",
    "SSECustomerKey": base64.b64encode(bytes(32)).decode(),
    "SSECustomerKeyMD5": base64.b64encode(hashlib.md5(bytes(32)).digest()).decode(),
}


async def put_parts(site, key, bodies, algorithm="SHA256", **more):
    begun = await site.create_multipart_upload(Key=key, ChecksumAlgorithm=algorithm, **KEY, **more)
    upload, parts = {"Key": key, "UploadId": begun["UploadId"], **KEY}, []
    for number, body in enumerate(bodies, 1):
        part = await site.upload_part(PartNumber=number, Body=body, ChecksumAlgorithm=algorithm, **upload)
        parts.append({"PartNumber": number} | {name: part[name] for name in ("ETag", f"Checksum{algorithm}")})
    await site.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)


async def attributes(site, key):
    names = ["ETag", "Checksum", "ObjectParts", "ObjectSize"]
    found = await site.get_object_attributes(Key=key, ObjectAttributes=names, **KEY)
    return found["ETag"], found["Checksum"], found.get("ObjectParts"), found["ObjectSize"], found["VersionId"]


@pytest.mark.parametrize("coded", [False, pytest.param(True, marks=pytest.mark.slow)])
async def test_the_customers_key_reads_the_copy(coded):
    """Bytes, ETags, parts and checksums stay, whatever the target's default encryption; no other key opens the copy."""
    async with running_site(6 if coded else 1) as here, running_site(6 if coded else 1) as peer:
        for site in (here, peer):
            await site.create()
            settings = {ENCRYPTION: pack_bucket_encryption(BucketEncryption(Encryption(Mode.S3)))}
            await site.store.update_container(*site.place, settings | {STORAGE_POLICY: pack_policy(CODED) * coded})
        await here.link(peer, deletions=True)
        bodies = {str(size): some_bytes(size) for size in (0, 5, 128 * 1024, MIB + 1)}
        for key, body in bodies.items():
            await here.put(key, body, ChecksumAlgorithm="SHA1", **KEY)
        bodies |= {"parts": some_bytes(5 * MIB + 3), "whole": b"abc"}
        await put_parts(here, "parts", (bodies["parts"][:-3], bodies["parts"][-3:]))
        await put_parts(here, "whole", (b"abc",), "CRC32", ChecksumType="FULL_OBJECT")
        await here.synced()
        for key, body in bodies.items():
            assert await peer.read(key, **KEY) == body
            assert await attributes(peer, key) == await attributes(here, key)
        assert (await peer.store.head_container(*peer.place)).size_bytes == sum(map(len, bodies.values()))
        assert (await layouts_of(peer.store, *peer.place, b"parts"))[0] == (CODED.layout if coded else None)
        for wrong in ({}, {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "x" * 32}):
            with pytest.raises(ClientError, match="customer-provided key"):
                await peer.read("parts", **wrong)
        await here.set_tags("parts", {"a": "b"})
        await here.delete_object(Key="5", VersionId=(await here.ids("5"))[0][0])
        assert await here.differences() == [("5", "only at target"), ("parts", "other tags")]
        await here.synced(compare=True)
        assert await here.differences() == []


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({ENCRYPTION: pack_bucket_encryption(BucketEncryption(Encryption(Mode.S3), True))}, "blocks"),
        ({"meta:quota-bytes": "50"}, "quota"),
    ],
)
async def test_the_targets_limits_hold(here, peer, settings, reason):
    """A bucket that blocks SSE-C or is full takes no ciphertext."""
    await here.create()
    await here.link(peer)
    await peer.store.update_container(*peer.place, settings)
    await here.put("one", bytes(100), **KEY)
    await put_parts(here, "parts", (bytes(100),))
    assert [reason in text.lower() for text in (await failures(here)).values()] == [True, True]
    assert (await peer.list_objects_v2())["KeyCount"] == 0


async def test_bad_extras_are_refused(here):
    """Internal items, other kinds of envelope, a false size and damaged ciphertext are 400 and store nothing."""
    await here.create()
    origin = Provenance(here.store.cluster.clock.stamp(), ("1" * 16,))
    sealed, customer = ["0" * 32, 4, bytes(32), bytes(16), "", b""], {CUSTOMER_ALGORITHM.decode(): "AES256"}
    upload_id = (await here.create_multipart_upload(Key="o", **KEY))["UploadId"]
    async with aclosing(here.sites.client(here.sites.registry.seal("self", here.server), here.name)) as client:

        async def put(items, envelope, headers, body=bytes(20), query=None):
            word = base64.b64encode(msgpack.packb((items, envelope))).decode()
            headers = headers | ReplicaWrite(Verb.VERSION, origin, origin, word).headers
            return (await client.request("PUT", b"o", query or {}, headers, body, accept=(400,))).status

        for request in (
            *(({name: "1"}, None, {}) for name in ("sys:envelope", "sys:acl", "delete-at", "meta:a b", "dlo")),
            *(({SYMLINK: text}, None, {}, b"") for text in ("{}", "1", '["a"]', '["a","c"]', '["a","c/o",1]')),
            ({"meta:a": "b\r\nc: d"}, None, {}),
            ({"meta:a": 1}, None, {}),
            ({"dlo": "%00parts/x"}, None, {}),
            ({SYMLINK: Symlink("a", "c/o").packed()}, None, {}),
            ({}, ["AES256", *sealed], customer),
            ({}, sealed, {}),
            ({}, sealed, customer | {"x-amz-server-side-encryption": "AES256"}),
            ({}, sealed, customer, bytes(2000)),
            ({}, sealed, customer | body_headers(20, hashlib.md5(b"other").digest())),
            ({}, sealed, customer, bytes(20), {"uploadId": upload_id, "partNumber": "1"}),
        ):
            assert await put(*request) == 400, request
        assert await here.ids("o") == []
        assert await put({}, sealed, customer) == 200


def test_sealed_checksums_hold_nothing_else():
    """A sender that knows the customer's key can't hide other text among the encrypted checksums."""
    key = DataKey(bytes(32), b"", bytes(32), Encryption(Mode.CUSTOMER))
    _, envelope = key.seal({"checksum:crc32": "a\r\nb: c"})
    with pytest.raises(Undecryptable):
        key.reveal(ObjectInfo(1, 1, 0, "", "", {}, envelope=envelope))


def test_a_link_without_an_account_stays_in_its_project():
    """At a target in another project it leads into that one."""
    word = pack_extras(Extras({SYMLINK: Symlink("AUTH_source", "c/o").packed()}))
    assert symlink_of(unpack_extras(word, "AUTH_target").items).path == "/v1/AUTH_target/c/o"
