"""What an import needs from Ringstead and S3 has no operation for.

Problem: the import has only S3 keys, and may meet a proxy of the previous release.

Idea: a header (`QUERY`) holds a query string, and the same header of the response holds the answer. Earlier releases refuse
the header with 501.

    ListBuckets    ask=kms-key&name=…                "yes" if the caller's project can encrypt with that key
                   ask=principal&name=…              "yes" if a bucket policy may name that principal
    HeadBucket     ask=receipt&key=…&version=…&etag=…    see proxy.store.expired_copies
                   ask=rule-marker&key=…&version=…   "yes" for a rule's delete marker above a copy
                   ask=quota                         the bucket's quota in bytes
    CreateBucket   ask=set-quota&bytes=…             no bytes: no quota
                   ask=stamp                         an import is running; "yes" if all nodes store receipts

Invariant: the caller needs the right that would show or change the same thing by another request.
"""

from __future__ import annotations

from collections.abc import Mapping
from urllib.parse import parse_qsl

from proxy.access.authorization import Action
from proxy.http.message import Response
from proxy.identity.user_store import UserStore
from proxy.s3.access import BucketAccess
from proxy.s3.call import Call
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.request.imports import QUERY, YES
from proxy.s3.request.names import check_key
from proxy.store.bucket_settings.quota_limits import CONTAINER_QUOTA, limit_of
from proxy.store.bucket_settings.settings import LAST_IMPORT
from proxy.store.data_format import has_format_3
from proxy.store.envelope import Encryption, Mode
from proxy.store.expired_copies import find_receipt, is_rule_marker
from proxy.store.model import EncryptionRefused
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore
from proxy.store.version_names import NULL, stored_name


async def answer_query(store: ObjectStore, access: BucketAccess, call: Call) -> Response:
    """Answer an admitted request that has the header, in place of its operation. Raises S3Error, StoreError."""
    query = dict(parse_qsl(call.headers[QUERY].decode("latin-1")))
    answer = await _answer(store, access, call, query)
    text = answer if isinstance(answer, str) else YES if answer else ""
    return Response(200, [(QUERY, f"={text}".encode())])  # load balancers may drop an empty header


async def _answer(store: ObjectStore, access: BucketAccess, call: Call, query: Mapping[str, str]) -> str | bool:
    async def owner(action: Action) -> str:
        return (await access.admit(call.who, action, call.bucket)).account

    match call.operation, query.get("ask"):
        case "ListBuckets", "kms-key":
            return await _can_encrypt(store, call.account, query.get("name", ""))
        case "ListBuckets", "principal" if "name" in query:
            if call.user.iam is not None:  # others can learn this from the policy of a bucket of their own
                raise S3Error("AccessDenied")
            return await UserStore(store).is_principal(query["name"])
        case "HeadBucket", "receipt":
            stored = _version(await owner(Action.LIST_BUCKET_VERSIONS), call, query)
            return await find_receipt(store, stored, query.get("etag", ""))
        case "HeadBucket", "rule-marker":
            return await is_rule_marker(store, _version(await owner(Action.LIST_BUCKET_VERSIONS), call, query))
        case "HeadBucket", "quota":
            info = await store.head_container(await owner(Action.MANAGE_BUCKET), call.bucket)
            limit = limit_of(info.metadata.get(CONTAINER_QUOTA[0], ""))
            return "" if limit is None else str(limit)
        case "CreateBucket", "set-quota" if limit_of(query.get("bytes", "0")) is not None:
            changes = {CONTAINER_QUOTA[0]: query.get("bytes", "")}
            await store.update_container(await owner(Action.MANAGE_BUCKET), call.bucket, changes)
            return True
        case "CreateBucket", "stamp":
            account = await owner(Action.PUT_LIFECYCLE_CONFIGURATION)
            await store.update_container(account, call.bucket, {LAST_IMPORT: str(store.now_us())})
            return has_format_3(store.cluster)
    raise _invalid(call)


async def _can_encrypt(store: ObjectStore, account: str, name: str) -> bool:
    try:
        await store.keys.for_write(account, Encryption(Mode.KMS, name))
    except EncryptionRefused:
        return False
    return True


def _version(account: str, call: Call, query: Mapping[str, str]) -> ObjectName:
    key = check_key(query.get("key", "").encode())
    stored = stored_name(ObjectName(account, call.bucket, key), query.get("version", NULL))
    if not key or stored is None:
        raise _invalid(call)
    return stored


def _invalid(call: Call) -> S3Error:
    return invalid_argument(QUERY.decode(), call.headers[QUERY].decode("latin-1"), "The import query is not valid.")
