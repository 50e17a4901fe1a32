"""Backup schedules. The properties follow the options of `ringstead backup schedule create`."""

from __future__ import annotations

from collections.abc import Set
from functools import partial
from typing import Any, Final

from ringstead_common.durations import parse_duration_s, parse_time_of_day_s
from scheduler.errors import RequestError
from scheduler.lifecycle.backups.schedules import KEEP_MAX, ScheduleSettings, check_schedule
from scheduler.records.volume.backups import ScheduleRecord
from scheduler.requests.backups import CreateSchedule, DeleteSchedule, ListSchedules, SetSchedule
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Outcome, Resource, ResourceType, Step
from scheduler.stacks.types.lookups import check_not_retained, differences, or_none, resolve

_setting = partial(Property, on_change="update")
_count = partial(_setting, "integer", default=0, minimum=0, maximum=KEEP_MAX)
_SOURCES: Final = {"servers": "nova.server", "volumes": "cinder.volume"}
_TIMES: Final = {"at": parse_time_of_day_s, **dict.fromkeys(("every", "lock", "test_every"), parse_duration_s)}


class BackupSchedule(ResourceType):
    """Backs up servers and volumes regularly. The first backups begin at once. Backups outlive their schedule."""

    name = "Ringstead::BackupSchedule"
    properties = {
        "name": Property("string", "A name that no other schedule of the project has."),
        "servers": _setting(
            "list", "Servers, with their volumes.", default=[], items=Property(refers_to="nova.server")
        ),
        "volumes": _setting("list", "Volumes.", default=[], items=Property(refers_to="cinder.volume")),
        "tags": _setting(
            "list", "Also each server of the project with one of these tags.", default=[], items=Property()
        ),
        "every": _setting("string", "How often, such as `6h` or `1w`.", default="1d"),
        "at": _setting("string", "The start time in UTC, in quotes.", default="00:00"),
        "keep_last": _count("How many of the newest backups are kept.", default=7, minimum=1),
        # It has no default, because release 0.4 would fail on a stored value.
        "keep_hourly": _count("Also keep the last backup of this many hours.", default=None),
        "keep_daily": _count("Also keep the last backup of this many days."),
        "keep_weekly": _count("Also keep the last backup of this many weeks."),
        "keep_monthly": _count("Also keep the last backup of this many months."),
        "lock": _setting("string", "Nobody can delete a backup for this long, such as `30d`.", default="0"),
        "test_every": _setting("string", "How often a restore is tested, or `never`.", default="1w"),
        "paused": _setting("boolean", "A paused schedule makes and deletes nothing.", default=False),
    }

    def validate(self, properties: Values) -> None:
        """Check the known properties by the rules for schedules. Raises BadProperty."""
        fields = _fields(properties)
        if first_unknown([properties[name] for name in (*_SOURCES, "tags")]):
            fields["servers"] = ("planned",)  # stands for the sources that are not known yet
        try:
            check_schedule(ScheduleRecord("", "", "", **fields))
        except RequestError as error:
            raise BadProperty(str(error)) from None

    async def create(self, step: Step) -> Outcome:
        name = step.properties["name"] or step.default_name
        await step.ask(CreateSchedule(name, step.project, await _settings(step), id=step.id))
        return Outcome()

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Send all of the schedule's settings again."""
        await step.ask(SetSchedule(step.id, step.project, await _settings(step)))
        return Outcome()

    async def delete(self, step: Step) -> None:
        """Delete the schedule. Its backups stay."""
        await or_none(step.ask(DeleteSchedule(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the schedule, and compare it with the properties and the saved ids of its sources. None if it is gone."""
        for each in await resource.ask(ListSchedules(resource.project)):
            if each.record.id == resource.id:
                source_ids = {name: resource.data.get(name) for name in _SOURCES}
                wanted = {"keep_hourly": 0} | _fields(resource.properties) | source_ids
                actual = {name: getattr(each.record, name) for name in wanted}
                found = differences(wanted, actual)
                return Outcome(differences={name.removesuffix("_s"): text for name, text in found.items()})
        return None

    async def release(self, step: Step, successor: Values) -> None:
        """Delete the schedule if its replacement takes its name. Raises ResourceFailed if it is retained."""
        if step.properties["name"] and successor.get("name") == step.properties["name"]:
            check_not_retained(step)
            await self.delete(step)

    async def reclaim(self, step: Step) -> None:
        """Create the schedule again, because `release` may have deleted it."""
        await self.create(step)


def _fields(properties: Values) -> dict[str, Any]:
    """Return the known properties as fields of a schedule's record, with times in seconds. Raises BadProperty."""
    fields = {}
    for name, each in properties.items():
        if name != "name" and each is not None and not first_unknown(each):
            fields[name] = tuple(each) if isinstance(each, list) else each
    for name in sorted(_TIMES.keys() & fields.keys()):
        text = str(fields.pop(name))
        try:
            fields[f"{name}_s"] = _TIMES[name](text)
        except ValueError as error:
            advice = ", in quotes" if name == "at" else ""  # YAML reads 22:00 as 1320
            raise BadProperty(f"{error}{advice}", name) from None
    return fields


async def _settings(step: Step) -> ScheduleSettings:
    """Return the schedule's settings, with the ids of its servers and volumes. The ids are saved for `observe`."""
    fields = _fields(step.properties)
    fields.setdefault("keep_hourly", 0)
    for name, constraint in _SOURCES.items():
        ids = {await resolve(step, constraint, each) for each in fields[name]}
        fields[name] = tuple(sorted(ids))
    await step.save(**{name: list(fields[name]) for name in _SOURCES})
    return ScheduleSettings(**fields)


TYPES: Final = (BackupSchedule(),)
