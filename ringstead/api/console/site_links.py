"""How the console reads and shows replication links. A bucket's page, the administrators' page and the overview share it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from proxy.access.authorization import Action, Refused, authorize
from proxy.sites.registry import SEALING_PURPOSE
from proxy.sites.service import Sites
from proxy.sites.status import LinkStatus
from proxy.sites.watch import LinkReport, LinkWatch
from proxy.store.bucket_settings.site_rules import Rule
from proxy.store.model import NoSuchContainer
from ringstead.api.console.frame.view import Badge, Block, Button, Cell, Code, Facts, Table, Time, Tone
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.backend import Backend
from ringstead.settings.sizes import decimal_size_text
from ringstead_common.duration_text import short_duration

POLL_TIMEOUT_S: Final = 2.0
DELETIONS: Final = {"none": "None", "markers": "Delete markers", "all": "Permanent deletions too"}
_TONES: Final[Mapping[str, Tone]] = {
    "in sync": "good",
    "paused": "plain",
    "blocked": "bad",
    "failing": "warn",
    "completed": "good",
    "replica": "plain",
    "failed": "bad",
}


def sites_of(visit: Visit) -> Sites:
    """The cluster's remotes and links. The caller checks the visitor's rights."""
    return visit.shared(_sites)


async def visible_links(visit: Visit) -> LinkReport:
    """All links for an administrator. Others get those of their project whose configuration they may read."""
    account = "" if visit.admin else visit.user.account
    report = await visit.shared(_watch).poll(POLL_TIMEOUT_S, account)
    if visit.admin:
        return report
    return replace(report, statuses=[one for one in report.statuses if await _may_see(visit, one)])


async def _may_see(visit: Visit, status: LinkStatus) -> bool:
    try:
        action = Action.GET_REPLICATION_CONFIGURATION
        await authorize(visit.backend.store, visit.who, action, status.account, status.container)
    except (Refused, NoSuchContainer):
        return False
    return True


def state_badge(state: str) -> Badge:
    return Badge(state.lower(), _TONES.get(state.lower(), "busy"))


def deletions_of(rule: Rule) -> str:
    """A key of DELETIONS."""
    return "all" if rule.deletions else "markers" if rule.delete_markers else "none"


def limit_text(bytes_per_s: int) -> str:
    """`50 MB/s`; empty for no limit."""
    return f"{decimal_size_text(bytes_per_s)}/s" if bytes_per_s else ""


def link_blocks(status: LinkStatus, now_us: int, buttons: Sequence[Button] = (), *, with_keys: bool) -> list[Block]:
    """A link's state and rules, and its failed keys for a visitor who may see their names."""
    link = status.link
    facts: dict[str, Cell] = {"State": state_badge(status.state)}
    if status.state == "blocked":
        facts["Reason"] = status.progress.problem
    if link.enabled:  # a paused link does not count what changes
        facts["Backlog"] = f"about {status.backlog:,}" if status.copies_existing else status.backlog
        facts["Oldest item"] = short_duration(status.oldest_s(now_us)) if status.oldest_us else ""
    facts |= {"Failed keys": status.failed_count, "Last comparison": Time(status.progress.finished_us / 1e6)}
    facts |= _rule_facts(link.rules) | {"Bandwidth limit": limit_text(link.bytes_per_s) or "None"}
    blocks: list[Block] = [Facts(f"To {link.target}", facts, buttons)]
    if status.failures and with_keys:
        first = f" (the first {len(status.failures)})" if status.failed_count > len(status.failures) else ""
        failures = Table(
            status.failures,
            {
                "Key": lambda one: one[0].decode(errors="replace"),
                "Reason": lambda one: one[1].reason,
                "Since": lambda one: Time(one[1].since_us / 1e6),
            },
            title=f"Not copied to {link.target}{first}",
            name=f"{link.id}_",
        )
        blocks.append(failures)
    return blocks


def _rule_facts(rules: Sequence[Rule]) -> dict[str, Cell]:
    if len(rules) > 1:
        return {"Rules": f"{len(rules)}; change or pause them with an S3 client"}
    (rule,) = rules
    filters = [f"{rule.prefix}*"] if rule.prefix else []
    filters += [f"{key} = {value}" for key, value in rule.tags]
    exceptions = ["new objects only"] if rule.since else []
    if not rule.kms_objects:
        exceptions.append("none with SSE-KMS")
    facts: dict[str, Cell] = {
        "Objects": (*map(Code, filters), *map(Badge, exceptions)) or "All",
        "Deletions that follow": DELETIONS[deletions_of(rule)],
        "Storage class": rule.storage_class,
        "KMS key": rule.kms_key,
    }
    return {name: value for name, value in facts.items() if value}


def _sites(backend: Backend) -> Sites:
    return Sites(backend.store, backend.identity.sealer(SEALING_PURPOSE))


def _watch(backend: Backend) -> LinkWatch:
    return LinkWatch(_sites(backend))
