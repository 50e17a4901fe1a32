"""What an import from Swift would do with each account and container, and what it cannot take over.

As with S3 (ringstead.commands.imports.survey), nothing is copied until an option accepts each loss. Settings that would open
what Ringstead holds already to other people, or the copies to people who cannot read them now, count as a loss too.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from itertools import groupby
from typing import Final

from ringstead.commands.imports.compare import KeyVerdict
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.survey import MERGE, SKIP_SETTING, BucketPlan, Choices, Loss
from ringstead.commands.imports.swift.connection import SwiftFailure
from ringstead.commands.imports.swift.history import (
    Row,
    Step,
    is_usual,
    marker_above,
    newest_first,
    object_step,
    parse_time,
    row_of,
    version_steps,
    with_current,
)
from ringstead.commands.imports.swift.names import Names
from ringstead.commands.imports.swift.server import Fields, Place, Server
from ringstead.commands.imports.swift.settings import VERSIONS_ENABLED, settings_in, translated
from ringstead.commands.imports.transfer import Pair
from ringstead.commands.imports.workers import show
from ringstead.errors import UsageError

_GIVE_ACCESS: Final = ("acl", "temp-url-keys")


@dataclass(kw_only=True)
class ContainerPlan(BucketPlan):
    """What is to be done with a container, or with an account's own settings."""

    source: Place
    target: Place
    here: Fields
    """Its headers in Ringstead before the import."""
    known: bool
    """The notes are about this pair."""
    source_versioned: bool = False
    policy: str = ""
    """The policy for a new container; empty for Ringstead's default."""
    containers: list[ContainerPlan] = field(default_factory=list)


class Survey:
    """Looks at both sides."""

    def __init__(self, source: Server, target: Server, memory: Memory, names: Names, choices: Choices) -> None:
        self._source = source
        self._target = target
        self._memory = memory
        self._names = names
        self._choices = choices

    def plan(self, wanted: Sequence[str], excluded: Sequence[str]) -> list[ContainerPlan]:
        """The accounts, with those containers that the patterns choose. Raises SwiftFailure, UsageError."""
        accounts, unmatched = [], list(wanted)
        for old, new in self._names.accounts.items():
            show(f"listing {old}")
            account = self._account(Place(old), Place(new))
            chosen = [
                name
                for name in _containers(self._source, account.source)
                if (not wanted or _fits(name, wanted)) and not _fits(name, excluded)
            ]
            unmatched = [pattern for pattern in unmatched if not any(_fits(name, [pattern]) for name in chosen)]
            account.containers = [plan for name in chosen if (plan := self._container(account, name))]
            opens = not account.known and any(account.settings.get(name) for name in _GIVE_ACCESS)
            if opens and not set(chosen).issuperset(_containers(self._target, account.target)):
                text = "its ACL or keys would also open the other containers of the account in Ringstead"
                account.losses.append(Loss(text, MERGE))
            if not account.known and _opens_more(account):
                account.losses.append(Loss("the account in Ringstead has an ACL or keys of its own", MERGE))
            accounts.append(account)
        show("")
        if unmatched:
            raise UsageError(f"the source has no container {unmatched[0]!r}")
        return accounts

    def steps(self, plan: ContainerPlan) -> Iterator[list[Step]]:
        """What to do with each name in a container: with its object, or with each of its versions."""
        there = _rows(self._source, plan.source, plan.source_versioned)
        here = _rows(self._target, plan.target, plan.versioned) if plan.exists else ()
        both = heapq.merge(((*pair, 0) for pair in there), ((*pair, 1) for pair in here), key=lambda one: one[0].key)
        bucket, overwrite = plan.pair.target, self._choices.overwrite
        for key, group in groupby(both, lambda one: one[0].key):
            sides: tuple[list[Row], list[Row]] = ([], [])
            pages = set()
            for row, page, side in group:
                sides[side].append(row)
                pages |= set() if side else {page}
            source, found = sides
            note = self._memory.copied(bucket, key) if plan.known else None
            if not plan.versioned:
                yield [object_step(source[0] if source else None, found[0] if found else None, note, overwrite)]
                continue
            if plan.source_versioned and source:
                source = self._history(plan, source, found, split=len(pages) > 1)
            notes = self._memory.versions(bucket, key) if plan.known else ()
            first, *rest = version_steps(source, found, notes, note, overwrite)
            if not self._choices.latest_only:
                yield [first, *rest]
            elif found or not first.row.marker:
                yield [first, *(step for step in rest if step.here is not None)]

    def _history(self, plan: ContainerPlan, rows: Sequence[Row], here: Sequence[Row], *, split: bool) -> list[Row]:
        """A name's versions with the current one on top.

        Swift's `is_latest` is wrong on a name's second page, and from an expiry until its expirer comes. The copy finds
        that out, and leaves a marker.
        """
        rows = newest_first(rows)
        covered = any(row.marker and row.written_us == marker_above(rows[0]).written_us for row in here)
        if is_usual(rows) and not split and not covered:
            return rows
        found = self._source.head(plan.source.at(rows[0].key), {"symlink": "get"})
        if found is None:
            return with_current(rows, None, 0)
        return with_current(rows, found.get("x-object-version-id", ""), parse_time(found.get("x-timestamp", "0")))

    def _account(self, source: Place, target: Place) -> ContainerPlan:
        there, here = _account_headers(self._source, source), _account_headers(self._target, target)
        if there is None:
            raise UsageError(f"the source has no account {source}")
        return self._new_plan(source, target, there, here)

    def _container(self, account: ContainerPlan, name: str) -> ContainerPlan | None:
        """Plan the import of one container; None for one that is listed but deleted."""
        source, target = Place(account.source.account, name), Place(account.target.account, name)
        show(f"listing {source}")
        there = self._source.head(source)
        if there is None:
            return None
        plan = self._new_plan(source, target, there, self._target.head(target))
        plan.source_versioned = VERSIONS_ENABLED in there
        plan.versioned = plan.source_versioned or VERSIONS_ENABLED in plan.here
        if not plan.exists and "policy" not in self._choices.skipped and (old := there.get("x-storage-policy")):
            plan.policy = self._names.policies.get(old.lower(), "")
            if old.lower() not in self._names.policies:
                text = f"the storage policy {old}, unless --map-policy {old}=NAME names one of Ringstead's"
                plan.losses.append(Loss(text, f"{SKIP_SETTING} policy"))
        strangers = self._count(plan)
        if not plan.known and strangers:
            plan.losses.append(Loss("Ringstead has a container of this name that holds other objects", MERGE))
        if not plan.known and _opens_more(plan):
            plan.losses.append(Loss("the container in Ringstead has an ACL or keys of its own", MERGE))
        return plan

    def _new_plan(self, source: Place, target: Place, there: Fields, here: Fields | None) -> ContainerPlan:
        known = here is not None and self._memory.source_of(str(target)) == str(source)
        pair = Pair(str(source), str(target))
        plan = ContainerPlan(pair, here is not None, source=source, target=target, here=here or {}, known=known)
        settings, plan.losses = translated(there, self._names, self._choices.skipped)
        plan.settings.update(settings)
        return plan

    def _count(self, plan: ContainerPlan) -> bool:
        """Fill in the plan's totals; whether Ringstead has objects there that are no copies."""
        strangers = False
        for step in (step for steps in self.steps(plan) for step in steps):
            strangers = strangers or step.verdict in (KeyVerdict.OTHER, KeyVerdict.CONFLICT)
            strangers = strangers or (step.verdict is KeyVerdict.COPY and step.here is not None and not step.versioned)
            plan.verdicts[step.verdict] += 1
            if step.source is not None:
                plan.objects += 1
                plan.size_bytes += step.source.size_bytes
            if step.verdict is KeyVerdict.COPY:
                plan.copy_objects += 1
                plan.copy_bytes += step.transfer_bytes
        return strangers


def _opens_more(plan: ContainerPlan) -> bool:
    here = settings_in(plan.here)
    return any(not here[name].items() <= plan.settings.get(name, {}).items() for name in _GIVE_ACCESS)


def _account_headers(server: Server, account: Place) -> Fields | None:
    try:
        return server.head(account)
    except SwiftFailure as failure:
        if failure.status in (401, 403):
            message = f"{server.name}: this user may not read the account {account}; log in as a reseller administrator"
            raise UsageError(message) from failure
        raise


def _containers(server: Server, account: Place) -> Iterator[str]:
    return (item["name"] for page in server.listing(account) for item in page)


def _fits(name: str, patterns: Sequence[str]) -> bool:
    return any(name == pattern or fnmatchcase(name, pattern) for pattern in patterns)


def _rows(server: Server, container: Place, versions: bool) -> Iterator[tuple[Row, int]]:
    """A container's rows, each with the number of its page. Raises SwiftFailure: comparing needs sorted listings."""
    before = ""
    for number, page in enumerate(server.listing(container, versions=versions)):
        for item in page:
            try:
                row = row_of(item)
            except (ValueError, KeyError, TypeError) as error:
                raise SwiftFailure(server.name, "", f"the listing of {container} is malformed: {error!r}") from error
            if row.key < before:
                raise SwiftFailure(
                    server.name, "", f"the listing of {container} is not sorted: {row.key!r} is out of order"
                )
            before = row.key
            yield row, number
