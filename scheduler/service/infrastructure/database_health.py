"""The problems of database instances, as a part of the cloud's health. Pure.

Invariant: an alert about backups does not end merely because the instance is down, when they are not judged.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from scheduler.answers.databases import DatabaseDetails
from scheduler.lifecycle.health.cloud import bounded
from scheduler.lifecycle.health.facts import SUBJECTS_MAX
from scheduler.lifecycle.health.report import CloudHealth, Concern
from scheduler.transactions.display_names import displayed

_OF_BACKUPS: Final = ("database-archive", "database-backup")


def database_concerns(instances: Iterable[DatabaseDetails]) -> Iterator[Concern]:
    for each in instances:
        record = each.record
        remedy = f"see `ringstead database show {record.name} --project {record.project}`"
        for problem in each.problems:
            text = f"database {displayed(record)}: {problem.text}"
            yield Concern(f"database-{problem.kind}", record.id, text, remedy)


def with_databases(health: CloudHealth, instances: Sequence[DatabaseDetails]) -> CloudHealth:
    concerns, unknown = bounded(database_concerns(instances))
    down = [each.record.id for each in instances if each.record.has_data and not each.is_healthy]
    is_many = len(down) > SUBJECTS_MAX
    unknown += _OF_BACKUPS if is_many else [f"{kind}:{key}" for kind in _OF_BACKUPS for key in down]
    kinds = [{problem.kind for problem in each.problems} for each in instances]
    totals = {
        "databases_down": sum("down" in each for each in kinds),
        "databases_at_risk": sum(bool(each - {"down"}) for each in kinds),
    }
    return replace(
        health,
        concerns=(*health.concerns, *concerns),
        unknown=(*health.unknown, *unknown),
        totals={**health.totals, **totals},
    )
