"""Swift's v1 auth: a name and a password for a token and the address of one's account.

    GET /auth/v1.0     X-Auth-User: science:ada     X-Auth-Key: …     (or X-Storage-User, X-Storage-Pass)
    200                X-Storage-Url: http://HOST/v1/AUTH_science     X-Auth-Token: AUTH_tk…

As in Swift's tempauth, /auth/auth is the same, and /auth/v1/PROJECT/auth takes a name without its project.

The address is the one in the settings, or made of the scheme and the Host that the client used: it reaches us there,
whatever we are called ourselves.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from urllib.parse import unquote_to_bytes

from proxy.http.message import Request, Response
from proxy.identity.identity import BadCredentials
from proxy.swift.call import Service
from proxy.swift.errors import SwiftError
from proxy.swift.paths import quote_name

PATHS = frozenset((b"/auth", b"/auth/", b"/auth/v1.0", b"/auth/v1.0/", b"/auth/v1", b"/auth/v1/", b"/v1.0", b"/v1.0/"))
_HOST = re.compile(rb"[A-Za-z0-9._~:\[\]-]{1,255}")


def is_login(path: bytes) -> bool:
    """Whether `authenticate` answers for this path."""
    return path in PATHS or path.startswith(b"/auth/")


async def authenticate(service: Service, request: Request) -> Response:
    """200 with a token; 400, 401, 404, 405, 412, 429, 503."""
    if request.method not in ("GET", "HEAD"):
        raise SwiftError(405, headers=((b"Allow", b"GET, HEAD"),))
    project, name, password = _credentials(request.path, request.headers)
    if not (project and name and password):
        raise _unauthorized(project)
    address = _public_address(service, request)
    try:
        user = await service.identity.by_password(
            (project + b":" + name).decode("utf-8", "surrogateescape"),
            password.decode("utf-8", "surrogateescape"),
            request.client,
        )
    except BadCredentials:
        raise _unauthorized(project) from None
    token, life_s = service.identity.issue_token(user)
    url = f"{address}/v1/{quote_name(user.account.encode())}"
    return Response(
        200,
        [
            (b"Content-Type", b"text/html; charset=UTF-8"),
            (b"X-Storage-Url", url.encode()),
            (b"X-Auth-Token", token.encode()),
            (b"X-Storage-Token", token.encode()),
            (b"X-Auth-Token-Expires", b"%d" % life_s),
        ],
    )


def _credentials(path: bytes, headers: Mapping[bytes, bytes]) -> tuple[bytes, bytes, bytes]:
    """Project, name and password; b"" for what is missing. Raises SwiftError 400, 404."""
    auth_user, storage_user = headers.get(b"x-auth-user", b""), headers.get(b"x-storage-user", b"")
    auth_key, storage_pass = headers.get(b"x-auth-key", b""), headers.get(b"x-storage-pass", b"")
    version, _, rest = unquote_to_bytes(path).removeprefix(b"/auth/").partition(b"/")
    if path in PATHS or version in (b"v1.0", b"auth"):
        project, colon, name = (auth_user or storage_user).partition(b":")
        return project if colon else b"", name, auth_key or storage_pass
    project, _, last = rest.partition(b"/")
    if (version, last) != (b"v1", b"auth"):
        raise SwiftError(400 if version else 404)
    claimed, _, name = auth_user.partition(b":")
    return project, storage_user or (name if claimed == project else b""), storage_pass or auth_key


def _unauthorized(project: bytes) -> SwiftError:
    return SwiftError(
        401, headers=((b"Www-Authenticate", f'Swift realm="{quote_name(project) or "unknown"}"'.encode()),)
    )


def _public_address(service: Service, request: Request) -> str:
    """Scheme and host by which this client reaches us. Raises SwiftError 412."""
    settings = service.settings
    if settings.public_url:
        return settings.public_url
    address = requested_address(service, request)
    if not address:
        raise SwiftError(412, "the request needs a Host header, from which the storage URL is built")
    return address


def requested_address(service: Service, request: Request) -> str:
    """Scheme and host that a request was sent to; "" if it names no host."""
    host = request.headers.get(b"host", b"")
    if not _HOST.fullmatch(host):
        return ""
    return f"{service.settings.storage_url_scheme or request.scheme}://{host.decode('ascii')}"
