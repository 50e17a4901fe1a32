"""Which IAM requests go into the audit log: all but Get… and List…. STS stores nothing, and is not recorded."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from proxy.audit.requests import RequestAudit
from proxy.http.message import Request
from proxy.iam.protocol import IamError, Parameters
from proxy.identity.users import User

_RECORDED: Final = (
    "UserName", "GroupName", "RoleName", "PolicyName", "PolicyArn", "VersionId", "PermissionsBoundary", "NewUserName",
    "NewGroupName", "NewPath", "AccessKeyId", "Status", "OpenIDConnectProviderArn", "ClientID",
)  # fmt: skip
"""The parameters that name a target. Passwords, documents and tags are left out."""


def record_change(
    audit: RequestAudit, request: Request, user: User, operation: str, parameters: Parameters, status: int
) -> None:
    """Record an answered request, if it is a change."""
    if operation.startswith(("Get", "List")):
        return
    words = []
    for name in (*_RECORDED, "Url") if status < 400 else _RECORDED:  # a rejected URL may contain a password
        with suppress(IamError):
            words.append(f"{name}={parameters.text(name)}")
    audit.record(request, user, project=user.project, action=f"IAM {operation}", target=" ".join(words), status=status)
