"""Signs our own requests to S3 servers with Signature Version 4, in headers or in a presigned URL. Pure.

The string to sign and the signing key are the verifier's own (sigv4.py).

Rejected: botocore's signer. It is optional, and every worker would have to load it.

Source: "Authenticating Requests (AWS Signature Version 4)" in the Amazon S3 API Reference.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Mapping
from time import gmtime, strftime
from typing import Final, NamedTuple
from urllib.parse import quote, urlencode

from proxy.s3.signature.sigv4 import UNSIGNED, Claim, canonical_request, signing_key, string_to_sign

EMPTY_SHA256: Final = hashlib.sha256().hexdigest()
_ALGORITHM: Final = "AWS4-HMAC-SHA256"
_BLANK: Final = " \t"
_BLANKS: Final = re.compile(r"[ \t]+")


class Signer(NamedTuple):
    """One identity's keys, for one host. `host` is the value of the Host header."""

    host: str
    region: str
    access_key: str
    secret_key: str
    session_token: str = ""

    def __repr__(self) -> str:
        return f"Signer({self.host!r})"  # without the secrets

    def signed_headers(
        self,
        method: str,
        path: str,
        query: str,
        headers: Mapping[str, str],
        payload_hash: str = EMPTY_SHA256,
        *,
        now_s: int,
    ) -> dict[str, str]:
        """Return all headers of a request: `headers`, and those that sign it.

        Path and query must be canonical already, and the headers' names in lower case.
        """
        claim = self._claim(now_s, payload_hash)
        sent = {**headers, "host": self.host, "x-amz-content-sha256": payload_hash, "x-amz-date": claim.amz_date}
        if self.session_token:
            sent["x-amz-security-token"] = self.session_token
        names = ";".join(sorted(sent))
        lines = "".join([f"{name}:{value.strip(_BLANK)}\n" for name, value in sorted(sent.items())])
        if "  " in lines or "\t" in lines:
            lines = _BLANKS.sub(" ", lines)
        canonical = "\n".join((method, path, query, lines, names, payload_hash))
        signature = self._signature(claim, canonical.encode("utf-8", "surrogateescape"))
        credential = f"{self.access_key}/{claim.scope}"
        sent["authorization"] = f"{_ALGORITHM} Credential={credential}, SignedHeaders={names}, Signature={signature}"
        return sent

    def presign(self, method: str, path: str, parameters: Mapping[str, str], *, now_s: int, life_s: int) -> str:
        """Return the path and query of a URL that is valid for `life_s`. Of the headers it signs only Host."""
        claim = self._claim(now_s, UNSIGNED)
        signed = {
            **parameters,
            "X-Amz-Algorithm": _ALGORITHM,
            "X-Amz-Credential": f"{self.access_key}/{claim.scope}",
            "X-Amz-Date": claim.amz_date,
            "X-Amz-Expires": str(life_s),
        }
        if self.session_token:
            signed["X-Amz-Security-Token"] = self.session_token
        signed["X-Amz-SignedHeaders"] = "host"
        query = urlencode(signed, quote_via=quote, errors="surrogateescape")
        canonical = canonical_request(claim, method, path.encode(), query.encode(), {b"host": self.host.encode()})
        return f"{path}?{query}&X-Amz-Signature={self._signature(claim, canonical)}"

    def _claim(self, now_s: int, payload_hash: str) -> Claim:
        """Return a claim with this time, scope and payload, as the verifier's functions take it. It has no signature."""
        amz_date = strftime("%Y%m%dT%H%M%SZ", gmtime(now_s))
        return Claim(self.access_key, amz_date[:8], self.region, (b"host",), b"", amz_date, now_s, payload_hash, None)

    def _signature(self, claim: Claim, canonical: bytes) -> str:
        """Return the signature of a canonical request, in hexadecimal digits."""
        key = signing_key(self.secret_key, claim.date, self.region)
        return hmac.digest(key, string_to_sign(claim, canonical), "sha256").hex()
