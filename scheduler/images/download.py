"""Images from a URL, and the checksums that their publishers give.

For the operator, a URL reaches whatever this machine reaches, and proxy variables apply. For a project, an allow list
decides. No proxy is used then, because it would resolve names that were not checked.

Invariants:
- No message holds a URL's password or query, which may be a signature.
- With an allow list, a connection goes to the very address that was checked, for the first URL and for every redirect.
"""

from __future__ import annotations

import hashlib
import http.client
import re
import shutil
import socket
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeAlias

from ringstead_common.messages import short
from scheduler.drivers.limits import VHD_BYTES_MAX
from scheduler.errors import RequestError
from scheduler.images.allow_list import AllowList
from scheduler.images.formats import BadImage, truncated

Connected: TypeAlias = Callable[[socket.socket], None]

STALL_S: Final = 60.0
_PIECE_BYTES: Final = 1 << 20
_BY_LENGTH: Final = {32: "md5", 40: "sha1", 64: "sha256", 96: "sha384", 128: "sha512"}


@dataclass(frozen=True, slots=True)
class Checksum:
    """`digest` is in lower-case hex."""

    algorithm: str
    digest: str

    def __str__(self) -> str:
        return f"{self.algorithm}:{self.digest}"

    @classmethod
    def parse(cls, text: str) -> Checksum:
        """Parse `sha256:HEX`, bare hex, or a line of `sha256sum`. Raises RequestError."""
        found = re.fullmatch(r"(?:([a-z0-9-]+)[:=]\s*)?([0-9a-f]+)(?:\s.*)?", text.strip().lower())
        algorithm = _BY_LENGTH.get(len(found[2])) if found else None
        if found is None or algorithm is None or (found[1] or algorithm).replace("-", "") != algorithm:
            raise RequestError("the checksum is malformed: write sha256: and 64 hex digits, or sha512: and 128")
        return cls(algorithm, found[2])

    def verify(self, path: Path, progress: Callable[[float], None]) -> None:
        """Raise BadImage if the file has another checksum."""
        digest, size_bytes = hashlib.new(self.algorithm), path.stat().st_size
        with path.open("rb") as file:
            while piece := file.read(_PIECE_BYTES):
                digest.update(piece)
                progress(file.tell() / size_bytes)
        if digest.hexdigest() != self.digest:
            raise BadImage(
                f"its {self.algorithm} checksum is {digest.hexdigest()}, not the one given: it is damaged or another version"
            )


def is_url(text: str) -> bool:
    return text.lower().startswith(("http://", "https://"))


def public_part(url: str) -> str:
    """The part of a URL that messages may show."""
    return re.sub(r"//[^/]*@", "//", url, count=1).partition("?")[0]


class ListedOnly(urllib.request.AbstractHTTPHandler):
    """Opens the first URL and each redirect, if the allow list admits it."""

    def __init__(self, allowed: AllowList, connected: Connected) -> None:
        super().__init__()
        self._allowed = allowed
        self._connected = connected

    def default_open(self, request: urllib.request.Request) -> http.client.HTTPResponse:
        if not self._allowed.admits_url(request.full_url):
            raise BadImage(f"{short(public_part(request.full_url), 200)!r} is not on the operator's allow list")
        kind = http.client.HTTPSConnection if request.type == "https" else http.client.HTTPConnection

        def connection(host: str, **options: Any) -> http.client.HTTPConnection:
            made = kind(host, **options)
            made._create_connection = self.connect  # type: ignore[attr-defined]  # TLS still checks the URL's name
            return made

        return self.do_open(connection, request)

    http_request = https_request = urllib.request.AbstractHTTPHandler.do_request_

    def connect(self, place: tuple[str, int], timeout_s: float, _source: object = None) -> socket.socket:
        """Connect to the first of the host's addresses that the allow list admits and that answers.

        Raises BadImage, OSError.
        """
        host, port = place
        failure: Exception = BadImage(f"{host} has no address that the operator's allow list admits")
        for *_, (address, *_) in socket.getaddrinfo(host, port, type=socket.SOCK_STREAM):
            if self._allowed.admits_address(host.lower(), port, str(address)):
                try:
                    made = socket.create_connection((str(address), port), timeout_s)
                except OSError as error:
                    failure = error
                else:
                    self._connected(made)
                    return made
        raise failure


class _Redirects(urllib.request.HTTPRedirectHandler):
    """Follows a redirect without reading its body, which may have no end."""

    def redirect_request(self, request: urllib.request.Request, body: Any, *rest: Any) -> urllib.request.Request | None:
        body.close()
        return super().redirect_request(request, body, *rest)


def _opener(allowed: AllowList | None, connected: Connected) -> urllib.request.OpenerDirector:
    if allowed is None:
        return urllib.request.build_opener()
    opener, stock = urllib.request.OpenerDirector(), urllib.request
    listed = ListedOnly(allowed, connected)
    for handler in (listed, _Redirects(), stock.HTTPErrorProcessor(), stock.HTTPDefaultErrorHandler()):
        opener.add_handler(handler)
    return opener


def download(
    url: str,
    target: Path,
    progress: Callable[[float], None],
    allowed: AllowList | None = None,
    connected: Connected = lambda made: None,
) -> None:
    """Write what a URL serves to a file, following redirects. BadImage, OSError.

    With an allow list, `connected` gets each new socket, so that another thread can end the download.
    """
    if not is_url(url) or re.match(r"[^/]*//[^/]*@", url):
        raise BadImage("only http and https URLs without a user and password are downloaded")
    room_bytes = min(VHD_BYTES_MAX, shutil.disk_usage(target.parent).free)
    try:
        request = urllib.request.Request(url.strip().replace(" ", "%20"), headers={"User-Agent": "ringstead"})
        with _opener(allowed, connected).open(request, timeout=STALL_S) as answer, target.open("wb") as file:
            promised = int(answer.headers.get("Content-Length", 0))
            while max(promised, file.tell()) <= room_bytes and (piece := answer.read1(_PIECE_BYTES)):
                file.write(piece)
                progress(file.tell() / promised if promised else 0.0)
    except BadImage:  # from `progress`; it is a ValueError too
        raise
    except urllib.error.HTTPError as error:
        raise BadImage(f"the server answers with status {error.code}; check the URL") from None
    except urllib.error.URLError as error:
        raise BadImage(f"it cannot be downloaded: {error.reason}") from None
    except (ValueError, http.client.InvalidURL):
        raise BadImage("the URL is malformed; percent-encode its special characters") from None
    except (http.client.HTTPException, TimeoutError, ConnectionError) as error:
        raise BadImage(f"the download was interrupted ({type(error).__name__}); try again") from None
    size_bytes = target.stat().st_size
    if max(promised, size_bytes) > room_bytes:
        raise BadImage(f"it is larger than the {room_bytes:,} bytes of free temporary space; set TMPDIR")
    if size_bytes < promised:
        raise truncated(size_bytes, promised)
