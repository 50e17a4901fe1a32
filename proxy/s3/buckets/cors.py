"""CORS of a bucket: its rules as a document, and what a browser is told about them.

Problem: a browser asks before it sends a page's upload (a preflight: OPTIONS, which is never signed), and shows the page an
answer only if its headers say so; also an error, or the page could not say why an upload was refused.

Idea: what the rules mean is decided in `proxy.store.bucket_settings.cors`, for both dialects. Here the document is read and
written, and the bucket is found that a request is about, signed or not: first in the account of the access key that the
request names (a presigned URL names it in the preflight, too), then by the registry of names.

Nothing is believed that would refuse a page but what has just been read, so new rules count at once. That costs requests
with an Origin that no rule lets in a read; requests without Origin only get `Vary`, by the settings that admitted them.

Sources: PutBucketCors, GetBucketCors, DeleteBucketCors and "OPTIONS object" in the Amazon S3 API Reference; "Elements of a
CORS configuration" and "Testing CORS" in the User Guide.

Invariants:
- A document is stored only if all of it was understood.
- Who asks without a signature learns of a bucket only what its rules say to that page.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final
from xml.etree.ElementTree import Element

import trio

from proxy.http.message import HeaderList, Request, Response
from proxy.identity.identity import Identity
from proxy.identity.users import IdentityError
from proxy.s3.authentication import claimed_access_key
from proxy.s3.buckets.changes import change_settings
from proxy.s3.call import Call, Operation
from proxy.s3.console_origin import console_rules
from proxy.s3.errors import S3Error
from proxy.s3.settings import CORS_BYTES_MAX, CORS_RULE_COUNT_MAX, CORS_RULE_ID_CHARS_MAX, XML_BODY_BYTES_MAX
from proxy.s3.xml import CONTENT_TYPE, document, element, local_name
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.cors import (
    CACHEABLE,
    S3_METHODS,
    Rule,
    Rules,
    add_headers,
    first_rule,
    pack_rules,
    parse_seconds,
    preflight_headers,
    rules_changes,
    rules_of,
    vary_by_origin,
)
from proxy.store.cache import remember
from proxy.store.model import NoSuchAccount, NoSuchContainer, StoreError
from proxy.store.names import ObjectName
from proxy.store.store import ObjectStore

_ROOT: Final = "CORSConfiguration"
_TEXT: Final = re.compile(r"[!-~]+")
_HEADER: Final = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
"""A header's name (RFC 9110, section 5.6.2); `*` is one of its characters."""
_OWNER_S: Final = 5.0
"""How long the owner of a bucket's name is remembered for answers, as containers are."""


class BucketCors:
    """The operations on a bucket's CORS rules, and the rules' effect."""

    def __init__(self, store: ObjectStore, registry: BucketNames, identity: Identity) -> None:
        self._store = store
        self._registry = registry
        self._identity = identity
        self._owners: dict[bytes, tuple[float, str | None]] = {}
        """Each bucket name's cache entry: until when it counts, and the account."""

    def operations(self) -> dict[str, Operation]:
        return {"DeleteBucketCors": self.delete, "GetBucketCors": self.get, "PutBucketCors": self.put}

    async def get(self, call: Call) -> Response:
        """GetBucketCors; what Swift's headers say is shown as one rule."""
        info = await self._store.head_container(call.account, call.bucket)
        rules = rules_of(info.metadata)
        if not rules:
            raise S3Error("NoSuchCORSConfiguration", fields=(("BucketName", call.bucket_text),))
        return Response(200, [CONTENT_TYPE], document(_ROOT, "".join(_render(rule) for rule in rules)))

    async def put(self, call: Call) -> Response:
        """The S3 operation PutBucketCors."""
        await self._store.head_container(call.account, call.bucket)
        rules = read_rules(await call.document(_ROOT, XML_BODY_BYTES_MAX))
        await change_settings(self._store, call, rules_changes(rules))
        return Response(200)

    async def delete(self, call: Call) -> Response:
        """The S3 operation DeleteBucketCors."""
        await self._store.update_container(call.account, call.bucket, rules_changes(()))
        return Response(204)

    # ------------------------------------------------------------------------------------------------------------ effect

    async def preflight(self, request: Request, bucket: bytes) -> Response:
        """OPTIONS: whether a page may send what it wants to. Raises BadRequest, AccessForbidden, Unavailable."""
        origin = request.headers.get(b"origin")
        method = request.headers.get(b"access-control-request-method")
        if not origin:
            raise S3Error("BadRequest", "Insufficient information. Origin request header needed.")
        if not method:
            raise S3Error("BadRequest", "Insufficient information. Access-Control-Request-Method header needed.")
        rules = await self._rules(request, bucket, fresh=True)
        if not rules:
            raise S3Error("AccessForbidden")
        requested = request.headers.get(b"access-control-request-headers", b"")
        headers = preflight_headers(rules, origin, method, requested)
        if headers is None:
            raise S3Error("AccessForbidden", "No CORS rule of the bucket allows this origin, method and headers.")
        return Response(200, headers)

    async def expose(self, request: Request, bucket: bytes, headers: HeaderList) -> None:
        """Add to the headers of an answer what lets the page that asked read it, if a rule does."""
        origin = request.headers[b"origin"]
        # No browser sends this header with an actual request; who does, to test rules, means it as in a preflight.
        method = request.headers.get(b"access-control-request-method", request.method.encode()).decode("latin-1")
        rules: Rules = ()
        with suppress(StoreError, IdentityError):  # the answer itself stands
            rules = await self._rules(request, bucket, fresh=False)
            if first_rule(rules, origin, method) is None:
                rules = await self._rules(request, bucket, fresh=True)
        add_headers(headers, rules, origin, method)
        if rules and request.method in CACHEABLE:
            vary_by_origin(headers)

    def vary(self, request: Request, bucket: bytes, headers: HeaderList) -> None:
        """Tell caches that a page would get another answer. For reads without Origin, where a bucket may have rules.

        A refused request has no account, so the bucket's name decides alone: a Vary too many does no harm.
        """
        store, place = self._store, ObjectName(request.account, bucket, b"")
        if store.default_cors.rules or not request.account or store.containers.last_settings(place).cors:
            vary_by_origin(headers)

    async def _rules(self, request: Request, bucket: bytes, *, fresh: bool) -> Rules:
        """The rules of the bucket that a request means, which `access` finds in the same order. Raises Unavailable."""
        if not bucket:
            return self._store.default_cors.rules
        if of_console := console_rules(self._identity.session_tokens, request):
            return of_console
        account = request.account or await self._account_of_key(request)
        if account is not None:
            rules = await self._rules_in(account, bucket, fresh=fresh)
            if rules is not None:
                return rules
        owner = await self._owner(bucket, fresh=fresh)
        rules = None if owner is None else await self._rules_in(owner, bucket, fresh=fresh)
        return self._store.default_cors.rules if rules is None else rules

    async def _rules_in(self, account: str, bucket: bytes, *, fresh: bool) -> Rules | None:
        """Return a bucket's CORS rules; None if the account has no such container.

        While its devices are away, they are the rules that were last seen.
        """
        settings = None if fresh else self._store.cached_settings(account, bucket)
        if settings is None:
            try:
                settings = await self._store.settings(account, bucket, stale=True)
            except (NoSuchContainer, NoSuchAccount):
                return None
        return self._store.default_cors.rules_for(settings)

    async def _account_of_key(self, request: Request) -> str | None:
        """Return the account of the user who is said to have signed. It only says which bucket is meant."""
        access_key = claimed_access_key(request)
        if access_key is None:
            return None
        try:
            user, _ = await self._identity.by_access_key(access_key)
        except IdentityError:
            return None
        return user.account

    async def _owner(self, bucket: bytes, *, fresh: bool) -> str | None:
        now_s = trio.current_time()
        known = self._owners.get(bucket)
        if known is not None and not fresh and now_s <= known[0]:
            return known[1]
        owner = await self._registry.owner(bucket)
        remember(self._owners, bucket, (now_s + _OWNER_S, owner))
        return owner


# -------------------------------------------------------------------------------------------------------------- document


def read_rules(root: Element) -> Rules:
    """The rules in a CORSConfiguration. Raises MalformedXML, InvalidRequest."""
    if len(root) > CORS_RULE_COUNT_MAX:
        raise S3Error("InvalidRequest", f"A bucket can have {CORS_RULE_COUNT_MAX} CORS rules, not {len(root)}.")
    if any(local_name(node) != "CORSRule" for node in root) or not len(root):
        raise S3Error("MalformedXML")
    rules = tuple(_read_rule(node) for node in root)
    if len(pack_rules(rules).encode()) > CORS_BYTES_MAX:
        raise S3Error("InvalidRequest", f"The CORS rules of a bucket must fit into {CORS_BYTES_MAX} bytes.")
    return rules


def _read_rule(node: Element) -> Rule:
    texts: dict[str, list[str]] = {
        name: [] for name in ("ID", "AllowedOrigin", "AllowedMethod", "AllowedHeader", "ExposeHeader", "MaxAgeSeconds")
    }
    for child in node:
        if local_name(child) not in texts:
            raise S3Error("MalformedXML")
        texts[local_name(child)].append((child.text or "").strip())
    identifiers, origins, methods, headers, exposed, ages = texts.values()
    max_age_s = parse_seconds(ages[0]) if ages else None
    if not origins or not methods or len(identifiers) > 1 or len(ages) > 1 or (ages and max_age_s is None):
        raise S3Error("MalformedXML")
    if identifiers and len(identifiers[0]) > CORS_RULE_ID_CHARS_MAX:
        raise S3Error(
            "InvalidRequest", f"The ID of a CORS rule can't be longer than {CORS_RULE_ID_CHARS_MAX} characters."
        )
    for method in methods:
        if method not in S3_METHODS:
            raise _invalid("AllowedMethod", method, f"give one of {', '.join(S3_METHODS)}")
    for name, values, form, star_count_max in (
        ("AllowedOrigin", origins, _TEXT, 1),
        ("AllowedHeader", headers, _HEADER, 1),
        ("ExposeHeader", exposed, _HEADER, 0),
    ):
        for value in values:
            if not form.fullmatch(value):
                raise _invalid(name, value, "it must be a name without white space")
            if value.count("*") > star_count_max:
                raise _invalid(
                    name, value, "it can have one wildcard" if star_count_max else "it can't have a wildcard"
                )
    return Rule(
        tuple(origins), tuple(methods), tuple(headers), tuple(exposed), max_age_s, identifiers[0] if identifiers else ""
    )


def _invalid(name: str, value: str, why: str) -> S3Error:
    return S3Error("InvalidRequest", f"{name} {value[:64]!r} of a CORS rule: {why}.")


def _render(rule: Rule) -> str:
    content = element("ID", rule.identifier) if rule.identifier else ""
    for name, values in (
        ("AllowedOrigin", rule.origins),
        ("AllowedMethod", [method for method in rule.methods if method in S3_METHODS]),
        ("AllowedHeader", rule.headers),
        ("ExposeHeader", rule.exposed),
    ):
        content += "".join(element(name, value) for value in values)
    if rule.max_age_s is not None:
        content += element("MaxAgeSeconds", str(rule.max_age_s))
    return f"<CORSRule>{content}</CORSRule>"
