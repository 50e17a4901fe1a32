"""ETags in quotes, as RFC 9110 has them and some caches need them. Swift's own are bare, unless a setting says otherwise.

The container's X-Container-Rfc-Compliant-Etags counts; without it the account's header, and without that the cluster's
default. Both headers are in the caches that every request looks into anyway. A change is answered once those caches have
it, or a client would see both forms in turn.

Source: Swift's middleware etag_quoter.
"""

from __future__ import annotations

from proxy.http.message import HeaderList, Response
from proxy.store.bucket_settings.quoted_etags import QUOTED_ETAGS
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import Metadata
from proxy.swift.call import Call, Service


def wants_quotes(service: Service, settings: ContainerSettings | None) -> bool:
    """Whether the objects of a container have their ETags quoted."""
    if settings is None:
        return False
    if settings.quoted_etags is not None:
        return settings.quoted_etags
    return service.store.accounts.quoted_etags.get(settings.account, service.settings.quoted_etags)


def quote_if_wanted(service: Service, settings: ContainerSettings, response: Response) -> None:
    """Quote the ETag in an answer about an object of this container."""
    if wants_quotes(service, settings):
        response.headers = quoted(response.headers)


async def settle(service: Service, call: Call, before: Metadata | None, changes: Metadata) -> None:
    """Wait until no proxy has the earlier choice, after a change of metadata. `before` is None for what is new."""
    if before is not None and QUOTED_ETAGS in changes and changes[QUOTED_ETAGS] != before.get(QUOTED_ETAGS, ""):
        await service.store.catalogs.recall(call.account, call.container, service.settings.settle_s)


def quoted(headers: HeaderList) -> HeaderList:
    """The same headers, with quotes around an ETag that has none."""
    return [(name, _quoted(value) if name == b"Etag" else value) for name, value in headers]


def _quoted(etag: bytes) -> bytes:
    return etag if etag.startswith((b'"', b'W/"')) and etag.endswith(b'"') else b'"%b"' % etag
