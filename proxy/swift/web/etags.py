"""ETags in quotes, as RFC 9110 has them and some caches need them. Swift's own are bare, unless a setting says otherwise.

The container's X-Container-Rfc-Compliant-Etags counts; without it the account's header, and without that the cluster's
default. Both headers are in the caches that every request looks into anyway.

Source: Swift's middleware etag_quoter.
"""

from __future__ import annotations

from proxy.http.message import HeaderList, Response
from proxy.store.settings import ContainerSettings
from proxy.swift.call import Service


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


def quoted(headers: HeaderList) -> HeaderList:
    """The same headers, with quotes around an ETag that has none."""
    return [(name, _quoted(value) if name == b"Etag" else value) for name, value in headers]


def _quoted(etag: bytes) -> bytes:
    return etag if etag.startswith((b'"', b'W/"')) and etag.endswith(b'"') else b'"%b"' % etag
