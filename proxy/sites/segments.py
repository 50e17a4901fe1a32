"""Decides whether a static large object may be sent with the bytes of its segments.

Problem: a GET needs the right to read each segment (proxy.access.manifests). The daemon has no caller, and at the target
the assembled copy is open to whoever reads that bucket.

Idea: two people must have had the right. The manifest's writer was checked for the segments that it names, but not for
what those are made of. Whoever set the link was checked for its prefixes, and reads the rest of the project only as an
administrator, or as an owner where no policy can deny it.

Rejected: sending the manifest, as Swift does. The copy is then useless unless the segments' container is replicated too.

Invariant: a segment is sent only if the link copies it anyway, or both of these people could read it.
"""

from __future__ import annotations

from proxy.access.manifests import DEPTH_MAX
from proxy.sites.errors import SiteError
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.bucket_settings.site_rules import Link
from proxy.store.envelope import Envelope
from proxy.store.model import SYMLINK, Manifest, NoSuchContainer, NoSuchObject, ObjectInfo, Segment
from proxy.store.store import ObjectStore


async def check_segments(
    store: ObjectStore, source: ContainerSettings, link: Link, manifest: Manifest
) -> Envelope | None:
    """The envelope of an encrypted segment, if there is one. Raises SiteError, Unavailable."""
    envelope, level = None, manifest.stored_segments
    for depth in range(DEPTH_MAX):
        below: list[Segment] = []
        for segment in {(one.account, one.container, one.name, one.etag): one for one in level}.values():
            info = await _describe(store, segment)
            is_own = (segment.account, segment.container) == (source.account, source.container)
            if not is_own or link.rule_for(segment.name, info) is None:
                await _check_outside(store, source, link, segment, nested=depth > 0)
            envelope = envelope or info.envelope
            if info.manifest is not None and not info.manifest.owned:
                below += info.manifest.stored_segments
        if not (level := below):
            return envelope
    raise SiteError(f"its manifests are nested more than {DEPTH_MAX} deep")


async def _describe(store: ObjectStore, segment: Segment) -> ObjectInfo:
    raw = "-" not in segment.etag
    try:
        info = await store.head_object(segment.account, segment.container, segment.name, raw_manifest=raw)
    except (NoSuchObject, NoSuchContainer):
        raise SiteError("one of its segments is gone; upload the object again, or delete it") from None
    if SYMLINK in info.metadata:
        raise SiteError("one of its segments is a symbolic link; name the link's target in the manifest")
    if info.etag != segment.etag:
        raise SiteError("one of its segments has changed; upload the object again, or delete it")
    return info


async def _check_outside(
    store: ObjectStore, source: ContainerSettings, link: Link, segment: Segment, *, nested: bool
) -> None:
    if nested or segment.account != source.account:
        raise SiteError("a manifest within it names objects that the rule does not copy; list them in its own manifest")
    if link.by_admin:
        return
    place = segment.account, segment.container
    if not link.by_owner or (store.cached_settings(*place) or await store.settings(*place)).policy:
        raise SiteError(
            "the rule's author may lack the right to read its segments; have an administrator stop it and set it anew"
        )
