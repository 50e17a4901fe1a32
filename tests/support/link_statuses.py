"""Statuses of replication links, for the code that shows them."""

from proxy.sites.status import LinkStatus
from proxy.store.bucket_settings.site_rules import Link, Rule
from proxy.store.sites.ledger import Failure, Progress

NOW_US = 2_000_000_000_000_000


def link_status(bucket, *, account="AUTH_demo", backlog=0, age_s=0, problem="", failure="", enabled=True):
    """Of a link to b/copy, which was compared just now."""
    oldest_us = NOW_US - age_s * 1_000_000 if age_s else 0
    failures = ((b"key", Failure(failure, oldest_us)),) if failure else ()
    link, progress = Link("b", "copy", (Rule(enabled=enabled),)), Progress(finished_us=NOW_US, problem=problem)
    return LinkStatus(account, bucket.encode(), link, backlog, oldest_us, len(failures), failures, progress, False)
