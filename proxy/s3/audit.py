"""Which S3 requests go into the audit log: every PUT and DELETE of a bucket or of one of its settings."""

from __future__ import annotations

from proxy.audit.requests import RequestAudit, Unchanged
from proxy.http.message import Request, Response, parse_query
from proxy.identity.users import User
from proxy.s3.errors import S3Error
from proxy.s3.request.imports import IMPORT, QUERY
from proxy.s3.request.query_headers import split_query
from proxy.s3.request.routing import choose_operation
from proxy.store.names import project_of


def record_change(audit: RequestAudit, request: Request, bucket: bytes, response: Response) -> None:
    """Record an answered request that names no object, if it is a change."""
    if request.method not in ("PUT", "DELETE") or isinstance(response, Unchanged):
        return
    try:
        parameters, headers = split_query(parse_query(request.query), request.headers)
        operation = choose_operation(request.method, bucket, b"", parameters, False, request.caller is not None)
    except S3Error:  # it was refused before authentication
        return
    if IMPORT in headers and QUERY in headers:  # these travel as CreateBucket, but create nothing
        operation = f"import {parse_query(headers[QUERY]).get('ask', '')}"
    user = request.caller if isinstance(request.caller, User) else None
    audit.record(
        request,
        user,
        project=project_of(request.account or (user.account if user else "")),
        action=f"S3 {operation}",
        target=f"{bucket.decode(errors='replace')} {parameters.get('id', '')}".strip(),
        status=response.status,
    )
