"""The controller's `Tools.buckets`. It loads the store's APIs with the first request."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from functools import cached_property
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

import trio

from proxy.audit.log import AuditEntry
from proxy.store.replicas.quorum import Confirm
from proxy.store.store import ObjectStore
from ringstead.errors import ConfigError
from ringstead.processes.sockets import tcp_address
from ringstead.settings.config import ProxyConfig
from ringstead_common.cluster_keys import ClusterKeys
from scheduler.errors import ErrorKind, ServiceError
from scheduler.requests import buckets
from scheduler.requests.base import A, Request, Resource

if TYPE_CHECKING:
    from ringstead.services.controller.buckets.client import Apis


class StoreBuckets:
    """Answers the requests about stacks' buckets and their keys. Changes of one resource take turns.

    `proxy` reads the settings of this machine's proxy, or raises ConfigError.
    """

    def __init__(
        self,
        store: ObjectStore,
        key: bytes | ClusterKeys,
        proxy: Callable[[], ProxyConfig],
        audit: Callable[[AuditEntry], None],
    ) -> None:
        self._store = store
        self._key = key
        self._proxy = proxy
        self._audit = audit
        self._turns: WeakValueDictionary[Resource, trio.Lock] = WeakValueDictionary()

    @cached_property
    def apis(self) -> Apis:
        from proxy.s3.settings import S3Settings
        from ringstead.services.controller.buckets.client import Apis

        try:
            proxy = self._proxy()
        except ConfigError as error:
            raise ServiceError(
                ErrorKind.CONFLICT, f"the controller needs a proxy's settings for buckets: {error}"
            ) from error

        def endpoint(hostname: str) -> str:
            scheme = "http" if proxy.tls_certificate_file is None else "https"
            return proxy.public_url.rstrip("/") or f"{scheme}://{tcp_address(hostname or proxy.node, proxy.port)}"

        settings = S3Settings(
            region=proxy.s3_region, lifecycle_archives_small_objects=proxy.lifecycle_archives_small_objects
        )
        return Apis(self._store, self._key, settings, endpoint, self._audit)

    async def __call__(
        self, request: Request[A], user: str, is_admin: bool, check_lease: Confirm = trio.lowlevel.checkpoint
    ) -> A:
        """Run one request as this user, and return its answer. Raises ServiceError."""
        from ringstead.services.controller.buckets import client, keys, lifetime

        handlers: dict[type, Callable[[client.Client, Any], Awaitable[Any]]] = {
            buckets.ShowBucket: lifetime.show,
            buckets.CheckBucket: lifetime.check,
            buckets.PutBucket: lifetime.put,
            buckets.DeleteBucket: lifetime.delete,
            buckets.ShowBucketKey: keys.show,
            buckets.PutBucketKey: keys.put,
            buckets.DeleteBucketKey: keys.delete,
        }
        async with nullcontext() if request.is_read else self._turns.setdefault(request.resource, trio.Lock()):
            with client.refusals():
                caller = client.Client(self.apis, request.resource.project, user, is_admin, check_lease)
                answer: A = await handlers[type(request)](caller, request)
        return answer
