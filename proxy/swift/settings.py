"""What an operator may set of the Swift dialect, and what /info says of it.

Problem: Swift clients ask /info what a cluster can do and how long things may be, and believe it. A limit that is announced
but not enforced, or a feature that is announced but absent, breaks a client where nobody looks.

Idea: the numbers that are enforced and the numbers that are announced are the same fields of one frozen class; a feature's
entry stands in `info_document` next to the limits that its code reads.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from proxy.http.limits import HttpLimits
from proxy.s3 import settings as s3
from proxy.slow_answers import QUIET_S
from proxy.store.listings.containers import CACHE_S
from proxy.store.listings.row_batches import DELETIONS_AT_ONCE
from proxy.store.model import CONTAINER_NAME_BYTES_MAX, LIST_LIMIT_MAX, OBJECT_NAME_BYTES_MAX, OBJECT_SIZE_BYTES_MAX
from proxy.store.reads.dynamic_large import SEGMENTS_MAX
from proxy.store.reads.symlinks import SYMLOOP_MAX
from proxy.store.storage_classes.policy_table import BUILT_IN, PolicyTable, name_of

POLICY = BUILT_IN
"""The storage policy that every cluster has."""
SIGNATURE_DIGESTS = ("sha1", "sha256", "sha512")
TEMPURL_METHODS = ("GET", "HEAD", "PUT", "POST", "DELETE")
TEMPURL_DROPPED = ("x-timestamp", "x-open-expired")
"""Headers of a signed request that are ignored."""
TEMPURL_HIDDEN, TEMPURL_SHOWN = "x-object-meta-*", "x-object-meta-public-*"
"""Headers that answers to signed URLs lack, and those of them that they have all the same."""


@dataclass(frozen=True, slots=True)
class SwiftSettings:
    """Settings of the Swift dialect. The defaults are Swift's own, so that clients meet what they know."""

    file_size_bytes_max: int = OBJECT_SIZE_BYTES_MAX
    """The size of one upload; longer objects are made of segments."""
    meta_count_max: int = 90
    """Metadata items of one account, container or object."""
    meta_name_bytes_max: int = 128
    """Without the header's prefix."""
    meta_value_bytes_max: int = 256
    meta_overall_bytes_max: int = 4096
    """Names and values of all items together."""
    header_bytes_max: int = 16 * 1024
    """One header line. The HTTP server enforces it: give both the same."""
    extra_header_count: int = 74
    """Headers beside the metadata and Swift's usual 36 that the HTTP server takes; it enforces the sum, 200."""
    listing_limit: int = LIST_LIMIT_MAX
    container_name_bytes_max: int = CONTAINER_NAME_BYTES_MAX
    object_name_bytes_max: int = OBJECT_NAME_BYTES_MAX
    slo_segment_count_max: int = 1000
    slo_manifest_bytes_max: int = 8 * 1024**2
    slo_concurrency: int = 8
    """Segments of one new manifest that are looked up at once."""
    bulk_delete_count_max: int = 10_000
    bulk_delete_failure_count_max: int = 1_000
    """After so many that could not be deleted a bulk delete ends."""
    bulk_delete_concurrency: int = DELETIONS_AT_ONCE
    public_url: str = ""
    """Where clients reach the cluster: `https://store.example.com`. Empty: as each request says."""
    quiet_s_max: float = QUIET_S
    """After so long without an answer a deletion of many objects sends white space, so that nobody takes it for dead."""
    storage_url_scheme: str = ""
    """What X-Storage-Url begins with; "https" where TLS ends before the proxy. Empty: as the client came."""
    tempurl: bool = True
    archive_container_count_max: int = 10_000
    """Containers that one archive may create."""
    archive_failure_count_max: int = 1_000
    """After so many files that could not be stored the rest of an archive is dropped."""
    archive_entry_count_max: int = 1_000_000
    quoted_etags: bool = False
    """Where neither a container nor its account says."""
    domain_remap: bool = False
    crossdomain: bool = False
    """Whether the proxy has these two (`proxy.server`)."""
    allow_open_expired: bool = False
    """X-Open-Expired shows an expired object until it is removed."""
    settle_s: float = CACHE_S
    """How long a change of versioning waits, so that every proxy knows of it when it is answered."""

    def __post_init__(self) -> None:
        """Refuse what no request could meet."""
        if self.storage_url_scheme not in ("", "http", "https"):
            raise ValueError(f"storage_url_scheme {self.storage_url_scheme!r}: give http, https or nothing")
        if min(self.slo_concurrency, self.bulk_delete_concurrency, self.listing_limit) < 1:
            raise ValueError("concurrency and listing_limit must be at least 1")
        if not 0 < self.file_size_bytes_max <= OBJECT_SIZE_BYTES_MAX:
            raise ValueError(f"file_size_bytes_max must be within 1..{OBJECT_SIZE_BYTES_MAX}")
        if self.object_name_bytes_max > OBJECT_NAME_BYTES_MAX or self.listing_limit > LIST_LIMIT_MAX:
            raise ValueError("names and listings can't be longer than the object model has them")


SWIFT_VERSION = "2.38.3"
"""The release of Swift that tests/differential compares us with. Clients find features by this number."""


def info_document(settings: SwiftSettings, version: str, policies: PolicyTable | None = None) -> dict[str, Any]:
    """What GET /info answers: what there is, and nothing that there is not."""
    document: dict[str, Any] = {
        "swift": {
            "version": SWIFT_VERSION,
            "max_file_size": settings.file_size_bytes_max,
            "max_meta_count": settings.meta_count_max,
            "max_meta_name_length": settings.meta_name_bytes_max,
            "max_meta_value_length": settings.meta_value_bytes_max,
            "max_meta_overall_size": settings.meta_overall_bytes_max,
            "max_header_size": settings.header_bytes_max,
            "max_request_line": HttpLimits().request_line_bytes_max,
            "extra_header_count": settings.extra_header_count,
            "account_listing_limit": settings.listing_limit,
            "container_listing_limit": settings.listing_limit,
            "max_account_name_length": 256,
            "max_container_name_length": settings.container_name_bytes_max,
            "max_object_name_length": settings.object_name_bytes_max,
            "account_autocreate": True,
            "allow_account_management": True,
            "allow_open_expired": settings.allow_open_expired,
            "strict_cors_mode": True,
            "policies": _listed_policies(policies or PolicyTable()),
        },
        "ringstead": {"version": version},
        "tempauth": {"account_acls": True},
        "container_acl": {},
        "s3api": {
            "max_bucket_listing": s3.LIST_KEYS_MAX,
            "max_parts_listing": s3.LIST_KEYS_MAX,
            "max_upload_part_num": s3.PART_NUMBER_MAX,
            "max_multi_delete_objects": s3.DELETE_KEYS_MAX,
            "allow_multipart_uploads": True,
            "min_segment_size": s3.PART_BYTES_MIN,
            "s3_acl": True,
        },
        "account_quotas": {},
        "container_quotas": {},
        "slo": {
            "max_manifest_segments": settings.slo_segment_count_max,
            "max_manifest_size": settings.slo_manifest_bytes_max,
            "min_segment_size": 1,
            "yield_frequency": round(settings.quiet_s_max),
            "allow_async_delete": True,
        },
        "object_versioning": {},
        "versioned_writes": {"allowed_flags": ["x-versions-location", "x-history-location"]},
        "dlo": {"max_segments": SEGMENTS_MAX},
        "symlink": {"symloop_max": SYMLOOP_MAX, "static_links": True},
        "bulk_delete": {
            "max_deletes_per_request": settings.bulk_delete_count_max,
            "max_failed_deletes": settings.bulk_delete_failure_count_max,
        },
    }
    document["staticweb"] = {}
    document["etag_quoter"] = {"enable_by_default": settings.quoted_etags}
    document["bulk_upload"] = {
        "max_containers_per_extraction": settings.archive_container_count_max,
        "max_failed_extractions": settings.archive_failure_count_max,
    }
    if settings.domain_remap:
        document["domain_remap"] = {"default_reseller_prefix": None}
    if settings.crossdomain:
        document["crossdomain"] = {}
    if settings.tempurl:
        document["formpost"] = {"allowed_digests": list(SIGNATURE_DIGESTS), "deprecated_digests": ["sha1"]}
        document["tempurl"] = {
            "methods": list(TEMPURL_METHODS),
            "allowed_digests": list(SIGNATURE_DIGESTS),
            "deprecated_digests": ["sha1"],
            "incoming_remove_headers": list(TEMPURL_DROPPED),
            "incoming_allow_headers": [],
            "outgoing_remove_headers": [TEMPURL_HIDDEN],
            "outgoing_allow_headers": [TEMPURL_SHOWN],
        }
    return document


def _listed_policies(table: PolicyTable) -> list[dict[str, str | bool]]:
    """List the storage policies for /info. As in Swift, only the default has the field `default`."""
    listed: list[dict[str, str | bool]] = []
    for policy in (None, *table.policies):
        listed.append({"name": name_of(policy), "aliases": name_of(policy)})
        if policy == table.default:
            listed[-1]["default"] = True
    return listed
