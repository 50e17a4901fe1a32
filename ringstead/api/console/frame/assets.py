"""Scripts, styles and images. Their addresses contain a digest of them all, so browsers keep them until an upgrade."""

from __future__ import annotations

import gzip
import hashlib
from functools import cache
from pathlib import Path
from typing import Final

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from ringstead.api.console.frame.view import ROOT

PREFIX: Final = f"{ROOT}/static/"
_FOLDER: Final = Path(__file__).parent.parent / "static"
_TYPES: Final = {".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}


@cache
def _files() -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in sorted(_FOLDER.iterdir()) if path.suffix in _TYPES}


@cache
def _version() -> str:
    return hashlib.sha256(b"".join(_files().values())).hexdigest()[:12]


@cache
def _compressed(name: str) -> bytes:
    return gzip.compress(_files()[name])


def asset_url(name: str) -> str:
    return f"{PREFIX}{_version()}/{name}"


def asset(request: Request) -> Response:
    """The file that is asked for. During an upgrade a page of another version gets ours, which it must not keep."""
    version, _, name = request.scope["path"].removeprefix(PREFIX).partition("/")
    if name not in _files():
        return PlainTextResponse("There is no such file.\n", 404)
    caching = "max-age=31536000, immutable" if version == _version() else "no-store"
    headers, content = {"Cache-Control": caching, "Vary": "Accept-Encoding"}, _files()[name]
    if "gzip" in request.headers.get("accept-encoding", ""):
        headers["Content-Encoding"], content = "gzip", _compressed(name)
    return Response(content, 200, headers, _TYPES[Path(name).suffix])
