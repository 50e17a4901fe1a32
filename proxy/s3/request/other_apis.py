"""Requests for S3 Control and for MinIO's admin API, which clients send to the S3 endpoint.

Problem: by their paths they are about the buckets `v20180820` and `minio`. The errors would mislead, and where such a
bucket exists, `mc admin` would store objects in it and report success.

Idea: a header tells them from requests for those buckets, and each is refused in the form that its client reads.
Terraform's AWS provider asks S3 Control for a bucket's tags, and uses S3's own operations after MethodNotAllowed.

Rejected: serving S3 Control's tags. Its clients put the account before the host name, so it needs wildcard names, and it
offers nothing that Get- and PutBucketTagging lack.
"""

from __future__ import annotations

from typing import Final

from proxy.http.message import Refusal, Request, Response
from proxy.s3.xml import CONTENT_TYPE, DECLARATION, element

_CONTROL: Final = b"/v20180820/"
OTHER_APIS: Final = (_CONTROL, b"/minio/admin/", b"/minio/kms/")
"""How their paths begin."""


def refuse_other_api(request: Request) -> Response | None:
    """The answer to a request with such a path; None if it is about an object after all."""
    if request.path.startswith(_CONTROL):
        if b"x-amz-account-id" not in request.headers:
            return None
        message = "S3 Control is not implemented. For a bucket's tags, use GetBucketTagging and PutBucketTagging."
        content = _error("MethodNotAllowed", message) + element("RequestId", request.transaction_id)
        return Refusal(405, message, [CONTENT_TYPE], f"{DECLARATION}<ErrorResponse>{content}</ErrorResponse>".encode())
    if b"madmin-go/" not in request.headers.get(b"user-agent", b""):
        return None
    message = "MinIO's admin API is not implemented. Use the `ringstead` command or the IAM API."
    return Refusal(501, message, [CONTENT_TYPE], (DECLARATION + _error("NotImplemented", message)).encode())


def _error(code: str, message: str) -> str:
    return f"<Error>{element('Code', code)}{element('Message', message)}</Error>"
