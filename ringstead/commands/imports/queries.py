"""The import's side of proxy.s3.objects.import_queries."""

from __future__ import annotations

from urllib.parse import urlencode

from proxy.s3.request.imports import IMPORT, OBJECT, QUERY
from ringstead.commands.imports.endpoints import Endpoint, S3Failure

_CHANGES = ("stamp", "set-quota")


def query(target: Endpoint, bucket: str, ask: str, **values: str) -> str | None:
    """Ringstead's answer; None if the proxy is of an earlier release, or the keys lack the right. Raises S3Failure."""
    headers = {IMPORT.decode(): OBJECT.decode(), QUERY.decode(): urlencode({"ask": ask, **values})}
    try:
        if bucket:
            answer = target.ask("create_bucket" if ask in _CHANGES else "head_bucket", headers, Bucket=bucket)
        else:
            answer = target.ask("list_buckets", headers)
    except S3Failure as error:
        if error.ends_all or error.status not in (403, 501):
            raise
        return None
    text = answer["ResponseMetadata"]["HTTPHeaders"].get(QUERY.decode())
    return None if text is None else str(text).removeprefix("=")
