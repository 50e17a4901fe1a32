"""What `ringstead status` says about replication to other sites.

Invariant: trouble with a remote never changes the exit code or the number of copies. The data here is as safe as before, and
any project can block a link of its own.
"""

from __future__ import annotations

from typing import Any, Final

from proxy.sites.status import LinkStatus
from proxy.sites.watch import LinkReport, source_name
from ringstead.commands.cluster.bucket_replicate import printable, status_fields
from ringstead.commands.output import count_text
from ringstead_common.duration_text import short_duration

LINKS_SHOWN: Final = 5
_INDENT: Final = " " * len("processes  ")


def links_json(report: LinkReport, now_us: int) -> dict[str, Any]:
    """The totals, and each link as `bucket replicate --json` has it."""
    return {
        "backlog": report.backlog,
        "oldest_s": report.oldest_s(now_us),
        "failed_count": report.failed_count,
        "complete": report.complete,
        "links": [{"source": source_name(one), **status_fields(one, now_us)} for one in report.statuses],
    }


def link_lines(report: LinkReport, now_us: int) -> list[tuple[str, str]]:
    """The totals, and the most urgent links that are not in sync, each with its colour."""
    if not report.statuses:
        return [] if report.complete else [("remotes    unknown: the devices here did not answer in time", "yellow")]
    behind = [one for one in report.statuses if one.state != "in sync"]
    totals = _waiting_text(report.backlog, report.failed_count, report.oldest_s(now_us))
    unread = "" if report.complete else "; other targets could not be read in time"
    lines = [(f"remotes    {count_text(len(report.statuses), 'target')}, {totals}{unread}", "yellow" if unread else "")]
    lines += [_link_line(one, now_us) for one in behind[:LINKS_SHOWN]]
    if more := behind[LINKS_SHOWN:]:
        lines.append((f"{_INDENT}and {len(more):,} more (`ringstead bucket replicate`)", ""))
    return lines


def _link_line(status: LinkStatus, now_us: int) -> tuple[str, str]:
    text, reason = f"{source_name(status)} to {status.link.target}: {status.state}", ""
    if status.link.enabled:
        text += f", {_waiting_text(status.backlog, status.failed_count, status.oldest_s(now_us))}"
        reason = status.progress.problem or next((failure.reason for _, failure in status.failures), "")
    if not reason:
        return _INDENT + printable(text.encode()), ""
    return _INDENT + printable(f"{text} ({reason})".encode()), "yellow"


def _waiting_text(backlog: int, failed_count: int, oldest_s: float) -> str:
    failed = f", {failed_count:,} failed" if failed_count else ""
    return f"{backlog:,} waiting{failed}" + (f", the oldest for {short_duration(oldest_s)}" if oldest_s else "")
