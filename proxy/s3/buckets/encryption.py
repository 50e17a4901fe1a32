"""PutBucketEncryption, GetBucketEncryption and DeleteBucketEncryption.

A default is accepted only if it works now: its key exists and all nodes are upgraded. The answer comes when no proxy can
have the old settings any more, so that nothing written after it is stored as plaintext.

Source: ServerSideEncryptionConfiguration in botocore's service model (data/s3/2006-03-01).
"""

from __future__ import annotations

from typing import Final
from xml.etree.ElementTree import Element

from proxy.http.message import Response
from proxy.s3.buckets.changes import change_settings
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.request.encryption import parse_flag, parse_key_id, parse_mode
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.s3.xml import CONTENT_TYPE, children, document, element, local_name
from proxy.store.envelope import (
    ENCRYPTION,
    BucketEncryption,
    Encryption,
    Mode,
    pack_bucket_encryption,
    unpack_bucket_encryption,
)
from proxy.store.store import ObjectStore

_ROOT: Final = "ServerSideEncryptionConfiguration"
_DEFAULT: Final = "ApplyServerSideEncryptionByDefault"
_BLOCKED: Final = "BlockedEncryptionTypes"


class DefaultEncryption:
    """Operations on a bucket's encryption configuration."""

    def __init__(self, store: ObjectStore, settle_s: float) -> None:
        self._store = store
        self._settle_s = settle_s

    def operations(self) -> dict[str, Operation]:
        return {"GetBucketEncryption": self.get, "PutBucketEncryption": self.put, "DeleteBucketEncryption": self.delete}

    async def get(self, call: Call) -> Response:
        """The S3 operation GetBucketEncryption."""
        stored = (await self._store.head_container(call.account, call.bucket)).metadata.get(ENCRYPTION)
        if not stored:
            raise S3Error("ServerSideEncryptionConfigurationNotFoundError", fields=(("BucketName", call.bucket_text),))
        return Response(200, [CONTENT_TYPE], render(unpack_bucket_encryption(stored)))

    async def put(self, call: Call) -> Response:
        """The S3 operation PutBucketEncryption."""
        configuration = parse(await call.document(_ROOT, XML_BODY_BYTES_MAX))
        await self._store.keys.for_write(call.account, configuration.default)
        await change_settings(self._store, call, {ENCRYPTION: pack_bucket_encryption(configuration)}, self._settle_s)
        return Response(200)

    async def delete(self, call: Call) -> Response:
        """DeleteBucketEncryption. Objects stay as they are."""
        await change_settings(self._store, call, {ENCRYPTION: ""}, self._settle_s)
        return Response(204)


def parse(root: Element) -> BucketEncryption:
    """A configuration. A rule that names no default means SSE-S3. Raises MalformedXML, InvalidArgument, NotImplemented."""
    rule = _members(_members(root, "Rule")["Rule"], _DEFAULT, "BucketKeyEnabled", _BLOCKED)
    mode, key_id = Mode.S3, ""
    if _DEFAULT in rule:
        default = _members(rule[_DEFAULT], "SSEAlgorithm", "KMSMasterKeyID")
        mode = parse_mode(_text(default.get("SSEAlgorithm")))
        key_id = parse_key_id(_text(default.get("KMSMasterKeyID")))
    if key_id and mode is not Mode.KMS:
        raise invalid_argument("KMSMasterKeyID", key_id, "KMSMasterKeyID requires the algorithm aws:kms.")
    blocked = [_text(node) for node in children(rule[_BLOCKED], "EncryptionType")] if _BLOCKED in rule else []
    if blocked not in ([], ["NONE"], ["SSE-C"]):
        raise S3Error("MalformedXML", f"{_BLOCKED} takes either SSE-C or NONE.")
    bucket_key = parse_flag(_text(rule.get("BucketKeyEnabled")) or "false")
    return BucketEncryption(Encryption(mode, key_id, bucket_key=bucket_key), "SSE-C" in blocked if blocked else None)


def render(configuration: BucketEncryption) -> bytes:
    """The answer of GetBucketEncryption."""
    default, blocks = configuration.default, configuration.blocks_customer_keys
    key = element("KMSMasterKeyID", default.key_id) if default.key_id else ""
    rule = f"<{_DEFAULT}>{element('SSEAlgorithm', default.mode.value)}{key}</{_DEFAULT}>"
    rule += element("BucketKeyEnabled", "true" if default.bucket_key else "false")
    if blocks is not None:
        rule += f"<{_BLOCKED}>{element('EncryptionType', 'SSE-C' if blocks else 'NONE')}</{_BLOCKED}>"
    return document(_ROOT, f"<Rule>{rule}</Rule>")


def _members(node: Element, *names: str) -> dict[str, Element]:
    """The children by name: at least one, each once, and only these."""
    found = {local_name(child): child for child in node}
    if not found or len(found) != len(node) or not found.keys() <= set(names):
        raise S3Error("MalformedXML", f"{local_name(node)} takes {', '.join(names)}, once each.")
    return found


def _text(node: Element | None) -> str:
    return "" if node is None else (node.text or "").strip()
