"""The store's three APIs, called in this process for one user.

Problem: a stack must get the same checks, bucket policies and object locks as a client.

Idea: it runs the APIs' own operations, from just after authentication.

Rejected: signing requests as the console does. The operator has no login to sign with.

Invariant: each change of a bucket or of IAM is in the audit log, under the name that it has at a proxy.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from typing import Any, Final

from proxy.access.facts import RequestFacts
from proxy.audit.log import AuditEntry
from proxy.http.message import Request, Response
from proxy.iam.app import IamApp
from proxy.iam.issuers import Issuers
from proxy.iam.protocol import IamError
from proxy.identity.identity import Identity
from proxy.identity.users import IdentityError, User
from proxy.s3.app import S3App
from proxy.s3.call import Call
from proxy.s3.errors import S3Error, from_store_error
from proxy.s3.objects.upload_store import UploadStore
from proxy.s3.settings import S3Settings
from proxy.store.bucket_names import BucketNames
from proxy.store.model import StoreError
from proxy.store.replicas.quorum import Confirm
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from proxy.swift.app import SwiftApp
from proxy.swift.errors import translated
from proxy.swift.paths import Target
from ringstead_common.cluster_keys import ClusterKeys, as_keys
from scheduler.errors import ErrorKind, ServiceError

_KINDS: Final = {
    403: ErrorKind.FORBIDDEN,
    404: ErrorKind.NOT_FOUND,
    409: ErrorKind.CONFLICT,
    500: ErrorKind.UNAVAILABLE,
    503: ErrorKind.UNAVAILABLE,
}


class Apis:
    """What all users share. `endpoint` gives the store's URL from the host name that a user knows the cloud by."""

    def __init__(
        self,
        store: ObjectStore,
        key: bytes | ClusterKeys,
        settings: S3Settings,
        endpoint: Callable[[str], str],
        audit: Callable[[AuditEntry], None],
    ) -> None:
        self.store = store
        self.keys = as_keys(key)
        self.settings = settings
        self.endpoint = endpoint
        self.audit = audit
        self.identity = identity = Identity(store, key, clock=self.now_s)
        self.names = BucketNames(store, store.now_us)
        self.uploads = UploadStore(store, settings, store.now_us, os.urandom)
        deletions = {"DeleteBucket": _do_nothing, "DeleteObject": _do_nothing}  # see `Client.authorize_deletion`
        self.s3 = S3App(store, identity, settings, now_us=store.now_us, operations=deletions)
        self.swift = SwiftApp(store, identity, clock=self.now_s)
        self.iam = IamApp(store, identity, Issuers(), clock=self.now_s)

    def now_s(self) -> float:
        return self.store.now_us() / 1e6


async def _do_nothing(_: Call) -> Response:
    return Response(204)


def _refusal(error: Exception) -> tuple[int, str] | None:
    """The status and words that a client would get. None for a defect."""
    if isinstance(error, StoreError):
        error = from_store_error(error, "", "")
    if isinstance(error, S3Error | IamError):
        return error.status, error.message
    if isinstance(error, IdentityError):
        return 409, str(error)
    known = translated(error)
    return None if known is None else (known.status, known.message or "Access Denied")


@contextmanager
def refusals(subject: str = "") -> Iterator[None]:
    """Turn the store's errors into ServiceError."""
    try:
        yield
    except Exception as error:
        if (refusal := _refusal(error)) is None:
            raise
        status, message = refusal
        raise ServiceError(_KINDS.get(status, ErrorKind.INVALID), subject + message) from error


class Client:
    """Calls the store's APIs as one user in one project.

    Policies see its requests as encrypted, and without a source address.
    """

    def __init__(
        self, apis: Apis, project: str, user: str, is_admin: bool, check_lease: Confirm, program: str = "stack"
    ) -> None:
        home, _, name = user.partition(":")
        self.apis = apis
        self.store = apis.store
        self._name = user
        self._program = program
        self.user = User(project, name or user, admin=is_admin, home=home if name else "")
        self.account = self.user.account
        self.check_lease = check_lease

    @contextmanager
    def audited(self, action: str, target: str) -> Iterator[None]:
        """Write an entry for the block into the audit log, with the status that a client would have got."""
        status = 500
        try:
            yield
            status = 200
        except Exception as error:
            status, _ = _refusal(error) or (status, "")
            raise
        finally:
            self.apis.audit(
                AuditEntry(
                    time_s=self.apis.now_s(),
                    user=self._name,
                    project=self.user.project,
                    client=self._program,
                    action=action,
                    target=target,
                    status=status,
                )
            )

    async def s3(self, operation: str, bucket: str, body: bytes = b"") -> None:
        """Run an S3 operation on a bucket, and audit it."""
        with self.audited(f"S3 {operation}", bucket):
            await self._run(operation, bucket, b"", {}, body)

    async def authorize_deletion(self, bucket: str, key: bytes = b"", version: str | None = None) -> None:
        """Raise S3Error unless the user may delete this bucket, object or version. Nothing is deleted.

        The caller then deletes in the store, under conditions that S3 can't express.
        """
        await self._run(
            "DeleteObject" if key else "DeleteBucket", bucket, key, {"versionId": version} if version else {}
        )

    async def _run(
        self, operation: str, bucket: str, key: bytes, parameters: dict[str, str], body: bytes = b""
    ) -> None:
        # S3 would look for a missing bucket in other projects.
        headers = {b"x-amz-expected-bucket-owner": self.user.project.encode()}
        request = _request("PUT" if body else "DELETE", headers)
        call = Call(request, self.user, operation, bucket.encode(), key, parameters, BytesBody(body))
        await self.apis.s3.run(call)

    async def swift_post(self, container: str, headers: Mapping[str, str]) -> None:
        """POST these headers to a container with Swift's API, and audit that. An empty name means the account."""
        request = _request("POST", {name.encode(): value.encode() for name, value in headers.items()})
        target = " ".join((container or self.account, *sorted(headers)))
        with self.audited(f"Swift POST {'container' if container else 'account'}", target):
            await self.apis.swift.run_for(self.user, request, Target(self.account, container.encode(), b""))

    async def iam(self, operation: str, name: str, **values: str) -> Any:
        """Run an IAM operation on the user `name`, and return its result. Changes are audited."""
        is_read = operation.startswith(("Get", "List"))
        with nullcontext() if is_read else self.audited(f"IAM {operation}", f"UserName={name}"):
            facts = RequestFacts("", True, {})
            return await self.apis.iam.run_for(self.user, operation, {"UserName": name, **values}, facts)


def _request(method: str, headers: dict[bytes, bytes]) -> Request:
    return Request(method, b"/", headers, BytesBody(b""), "", "stack", "https")
