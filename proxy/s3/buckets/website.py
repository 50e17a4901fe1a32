"""Get-, Put- and DeleteBucketWebsite. `proxy.website` serves the pages; `proxy.store.bucket_settings.websites` shares them
with Swift.

Source: WebsiteConfiguration in botocore's model of S3.
"""

from __future__ import annotations

import re
from typing import Final
from xml.etree.ElementTree import Element

import orjson

from proxy.http.message import Response
from proxy.s3.buckets.changes import change_settings
from proxy.s3.buckets.shapes import Document, Shape, read
from proxy.s3.buckets.stored_documents import shown
from proxy.s3.call import Call, Operation
from proxy.s3.errors import S3Error, invalid_argument
from proxy.s3.settings import XML_BODY_BYTES_MAX
from proxy.s3.xml import children
from proxy.store.bucket_settings.websites import website_changes, website_of
from proxy.store.store import ObjectStore

RULES_MAX: Final = 50
_ROOT: Final = "WebsiteConfiguration"
_PROTOCOLS: Final = ("http", "https")
_HOST: Final = re.compile(r"[A-Za-z0-9._\[\]:-]{1,260}(/[!-~]{0,1024})?")
_SHAPE: Final[Shape] = {
    "RedirectAllRequestsTo?": {"HostName": str, "Protocol?": _PROTOCOLS},
    "IndexDocument?": {"Suffix": str},
    "ErrorDocument?": {"Key": str},
    "RoutingRules?": {
        "RoutingRule*": {
            "Condition?": {"HttpErrorCodeReturnedEquals?": str, "KeyPrefixEquals?": str},
            "Redirect": {
                "HostName?": str,
                "HttpRedirectCode?": ("301", "302", "303", "307", "308"),
                "Protocol?": _PROTOCOLS,
                "ReplaceKeyPrefixWith?": str,
                "ReplaceKeyWith?": str,
            },
        }
    },
}


class WebsiteSettings:
    def __init__(self, store: ObjectStore) -> None:
        self._store = store

    def operations(self) -> dict[str, Operation]:
        return {"GetBucketWebsite": self.get, "PutBucketWebsite": self.put, "DeleteBucketWebsite": self.delete}

    async def get(self, call: Call) -> Response:
        """The S3 operation GetBucketWebsite."""
        configuration = website_of((await self._store.head_container(call.account, call.bucket)).metadata)
        if not configuration:
            raise S3Error("NoSuchWebsiteConfiguration", fields=(("BucketName", call.bucket_text),))
        return shown(_ROOT, orjson.loads(configuration))

    async def put(self, call: Call) -> Response:
        """The S3 operation PutBucketWebsite."""
        configuration = read_website(await call.document(_ROOT, XML_BODY_BYTES_MAX))
        await change_settings(self._store, call, website_changes(orjson.dumps(configuration).decode()))
        return Response(200)

    async def delete(self, call: Call) -> Response:
        """The S3 operation DeleteBucketWebsite."""
        await change_settings(self._store, call, website_changes(""))
        return Response(204)


def read_website(root: Element) -> Document:
    """A WebsiteConfiguration, checked. Raises S3Error."""
    if any(len(rules) > RULES_MAX for rules in children(root, "RoutingRules")):
        raise S3Error("InvalidRequest", f"A website may have {RULES_MAX} routing rules at most.")
    site = read(root, _SHAPE)
    _check(site)
    return site


def _check(site: Document) -> None:
    if "RedirectAllRequestsTo" in site:
        if len(site) > 1:
            raise S3Error("InvalidArgument", "RedirectAllRequestsTo can't be combined with other elements.")
        _check_redirect(site["RedirectAllRequestsTo"])
        return
    suffix = site.get("IndexDocument", {}).get("Suffix", "")
    if not suffix or "/" in suffix:
        raise invalid_argument("IndexDocument", suffix, "IndexDocument needs a Suffix without a slash: index.html.")
    if site.get("ErrorDocument", {}).get("Key") == "":
        raise invalid_argument("ErrorDocument", "", "The Key of ErrorDocument must not be empty.")
    rules = site.get("RoutingRules", {}).get("RoutingRule", ())
    for rule in rules:
        status = rule.get("Condition", {}).get("HttpErrorCodeReturnedEquals")
        if status is not None and not re.fullmatch("[45][0-9][0-9]", status):
            raise S3Error("InvalidRequest", "HttpErrorCodeReturnedEquals must be a status from 400 to 599.")
        _check_redirect(rule["Redirect"])


def _check_redirect(redirect: Document) -> None:
    if not redirect:
        raise S3Error("InvalidRequest", "A Redirect must say where to.")
    if "ReplaceKeyWith" in redirect and "ReplaceKeyPrefixWith" in redirect:
        raise S3Error("InvalidRequest", "Choose either ReplaceKeyWith or ReplaceKeyPrefixWith.")
    host = redirect.get("HostName")
    if host is not None and ("://" in host or not _HOST.fullmatch(host)):
        raise invalid_argument("HostName", host, "Write HostName like www.example.org; Protocol takes the scheme.")
