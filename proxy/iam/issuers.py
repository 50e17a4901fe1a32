"""The signing keys of OpenID Connect issuers, fetched only from where the operator allows.

Problem: tenants register providers, and anybody can present a token. Neither may make the proxy send requests into the
operator's network, or flood an issuer.

Idea: the operator lists the issuers. An issuer's discovery document names its key set, which must be at the scheme, host and
port of a listed URL. Redirects are not followed. Keys are cached; an unknown key id (a rotation) fetches them again.

Invariants:
- An issuer is asked at most once in `RETRY_S`, whatever clients send.
- A key that the issuer withdrew works for at most `FRESH_S`, or `STALE_S` while the issuer can't be reached.
"""

from __future__ import annotations

import json
import math
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, TypeAlias

import trio

from proxy.iam.protocol import IamError
from ringstead_common.tls import client_context

FRESH_S: Final = 300.0
STALE_S: Final = 3600.0
RETRY_S: Final = 5.0
TIMEOUT_S: Final = 5.0
DOCUMENT_BYTES_MAX: Final = 256 * 1024

Jwk: TypeAlias = dict[str, Any]
Fetch: TypeAlias = Callable[[str], Awaitable[bytes]]
"""Gives the document at a URL. Raises OSError."""


async def fetch_document(url: str, ca_file: Path | None = None) -> bytes:
    """A `Fetch` over HTTP(S). Certificates are verified by the authorities in `ca_file`, or by the system's."""
    with trio.move_on_after(TIMEOUT_S):
        return await trio.to_thread.run_sync(_get, url, ca_file, abandon_on_cancel=True)
    raise TimeoutError(f"no answer within {TIMEOUT_S:.0f} s")


def _get(url: str, ca_file: Path | None) -> bytes:
    import urllib3  # most proxies never need it

    try:
        with (
            urllib3.PoolManager(ssl_context=client_context(ca_file=ca_file), retries=False, timeout=TIMEOUT_S) as pool,
            pool.request("GET", url, redirect=False, preload_content=False) as response,
        ):
            if response.status != 200:
                raise OSError(f"{url} answers with status {response.status}")
            data = response.read(DOCUMENT_BYTES_MAX + 1, decode_content=False)
    except urllib3.exceptions.HTTPError as error:
        raise OSError(str(error)) from error
    if len(data) > DOCUMENT_BYTES_MAX:
        raise OSError(f"{url} is longer than {DOCUMENT_BYTES_MAX} bytes")
    return data


@dataclass(slots=True)
class _KeySet:
    keys: Sequence[Jwk] = ()
    fetched_s: float = -math.inf
    tried_s: float = -math.inf
    problem: str = ""
    lock: trio.Lock = field(default_factory=trio.Lock)

    def matching(self, key_id: object) -> list[Jwk]:
        return [key for key in self.keys if key_id in (None, key.get("kid"))]


class Issuers:
    """The issuers at these URLs, as one process knows them."""

    def __init__(
        self, urls: Sequence[str] = (), fetch: Fetch = fetch_document, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._sets = {url.rstrip("/"): _KeySet() for url in urls}
        self._origins = tuple("/".join(url.split("/")[:3]) + "/" for url in urls)
        self._fetch = fetch
        self._monotonic = monotonic

    def allows(self, url: str) -> bool:
        """Whether the operator has listed an issuer."""
        return url.rstrip("/") in self._sets

    async def keys(self, url: str, key_id: object) -> list[Jwk]:
        """An issuer's keys with this id; all of them for None. Raises IamError."""
        issuer = url.rstrip("/")
        known = self._sets.get(issuer)
        if known is None:
            raise IamError("InvalidIdentityToken", f"{issuer} is not in the proxy's setting oidc_issuers.")
        if not known.matching(key_id) or self._monotonic() - known.fetched_s >= FRESH_S:
            async with known.lock:
                if self._monotonic() - known.tried_s >= RETRY_S:
                    await self._refresh(issuer, known)
        found = known.matching(key_id)
        if known.problem and (not found or self._monotonic() - known.fetched_s >= STALE_S):
            raise IamError("IDPCommunicationError", f"The keys of {issuer} can't be fetched: {known.problem}")
        return found

    async def _refresh(self, issuer: str, known: _KeySet) -> None:
        known.problem = "the request was interrupted"
        try:
            discovery = json.loads(await self._fetch(f"{issuer}/.well-known/openid-configuration"))
            if discovery["issuer"].rstrip("/") != issuer:
                raise OSError(f"it calls itself {discovery['issuer']!a:.200}")
            if not discovery["jwks_uri"].startswith(self._origins):
                raise OSError(f"they are at {discovery['jwks_uri']!a:.200}, which is not in the setting oidc_issuers")
            keys = json.loads(await self._fetch(discovery["jwks_uri"]))["keys"]
            known.keys = [key for key in keys if key.get("use", "sig") == "sig"]
            known.fetched_s, known.problem = self._monotonic(), ""
        except OSError as error:
            known.problem = str(error) or type(error).__name__
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
            known.problem = "its discovery document or key set is malformed"
        finally:
            known.tried_s = self._monotonic()
