"""Backup schedules."""

from __future__ import annotations

import re
from typing import Final

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.backups import DAY_S, TABS
from ringstead.api.console.cloud.other_projects import with_hint
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.view import Badge, Done, Field, Form, Page, Refused, Table, Time, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import words
from ringstead_common.duration_text import exact_duration
from scheduler.lifecycle.backups.schedules import ScheduleSettings
from scheduler.records.volume.backups import ScheduleRecord
from scheduler.requests.backups import CreateSchedule, DeleteSchedule, ListSchedules, SetSchedule

routes = Routes()

_PATH: Final = "/backups/schedules"
_KEPT: Final = {
    "keep_last": "newest",
    "keep_hourly": "hourly",
    "keep_daily": "daily",
    "keep_weekly": "weekly",
    "keep_monthly": "monthly",
}

_NAMES_SHOWN: Final = 5


def _period_text(period_s: int) -> str:
    """Write a schedule's period in words. 0 is "Never"."""
    return exact_duration(period_s, in_words=True) if period_s else "Never"


@routes.page(_PATH, "Schedules", cloud("backup-schedule.list"))
async def schedules(visit: Visit) -> Page:
    table = Table(
        await visit.ask(ListSchedules(things.scope(visit))),
        {
            "Name": lambda one: one.record.name,
            **things.project_column(visit),
            "Covers": lambda one: (
                f"{len(one.covers):,} servers and volumes"
                if one.covers[_NAMES_SHOWN:]
                else ", ".join(one.covers) or Badge("nothing", "warn")
            ),
            "Every": lambda one: _period_text(one.record.every_s),
            "Keeps": lambda one: ", ".join(
                f"{getattr(one.record, name)} {word}" for name, word in _KEPT.items() if getattr(one.record, name)
            ),
            "Next run": lambda one: Badge("paused", "warn") if one.record.paused else Time(one.next_s),
        },
        empty="No schedules: nothing is backed up automatically.",
        key=lambda one: things.key_of(one.record),
        actions=[f"{_PATH}/{verb}" for verb in ("edit", "pause", "resume", "delete")],
        offers=lambda one, path: not path.endswith("pause" if one.record.paused else "resume"),
    )
    blocks = await with_hint(visit, table, ListSchedules, "schedules")
    return Page("Backups", blocks, buttons=things.list_buttons(visit, f"{_PATH}/create"), tabs=TABS)


async def _form(visit: Visit) -> Form:
    found = [one.record for one in await visit.ask(ListSchedules(things.project_of(visit)))]
    old = things.the_named(visit, found) if visit.path.endswith("/edit") else ScheduleRecord("", "", "")

    def period(name: str, label: str, *periods_s: int) -> Field:
        choices = {str(one): _period_text(one) for one in sorted({getattr(old, name), *periods_s})}
        return things.select(name, label, choices, str(getattr(old, name)), advanced=name != "every_s")

    volumes = await things.volume_choices(visit, detached=False)
    fields = [
        *([] if old.id else [things.name_field(things.free_name("schedule", (one.name for one in found)))]),
        Field("servers", "Servers", "checkboxes", choices=await things.server_choices(visit), value=old.servers),
        Field("tags", "And all servers with one of these tags", value=", ".join(old.tags)),
        Field("volumes", "Single volumes", "checkboxes", choices=volumes, value=old.volumes, advanced=not old.volumes),
        period("every_s", "Every", *(60 * minutes for minutes in (1, 5, 15, 60, 240, 360, 720)), DAY_S, 7 * DAY_S),
        Field("at", "Counted from (UTC)", value=f"{old.at_s // 3600:02}:{old.at_s // 60 % 60:02}"),
        *(
            Field(
                name,
                f"{word.title()} backups to keep",
                "number",
                value=str(getattr(old, name)),
                advanced=word != "newest",
            )
            for name, word in _KEPT.items()
        ),
        period("lock_s", "Lock each backup for", 3600, *(DAY_S * days for days in (0, 1, 7, 14, 30, 90, 365))),
        period("test_every_s", "Test a restore every", *(DAY_S * days for days in (0, 1, 7, 30))),
    ]
    return Form(
        fields,
        "Keeping fewer deletes existing backups." if old.id else "The first backups begin at once.",
        submit="Save",
    )


def _settings(visit: Visit) -> ScheduleSettings:
    at = re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])", visit.text("at", "0:00"))
    if at is None:
        raise Refused("Enter a time such as 02:30.", field="at")
    numbers = ["every_s", "lock_s", "test_every_s", *_KEPT]
    if not visit.all("keep_hourly"):  # an older node's form
        numbers.remove("keep_hourly")
    return ScheduleSettings(
        servers=tuple(visit.all("servers")),
        volumes=tuple(visit.all("volumes")),
        tags=words(visit, "tags"),
        at_s=int(at[1]) * 3600 + int(at[2]) * 60,
        paused=None,
        **{name: visit.integer(name) for name in numbers},
    )


@routes.action(f"{_PATH}/create", "Create schedule", cloud("backup-schedule.create"), form=_form)
async def create(visit: Visit) -> Done:
    made = await visit.ask(CreateSchedule(visit.text("new_name"), visit.project, _settings(visit)))
    return Done(f"Created schedule {made.record.name}", go=url(_PATH))


@routes.action(f"{_PATH}/edit", "Edit", cloud("backup-schedule.set"), form=_form)
async def edit(visit: Visit) -> Done:
    return Done(f"Saved schedule {(await visit.ask(SetSchedule(*things.target(visit), _settings(visit)))).record.name}")


@routes.action(f"{_PATH}/pause", "Pause", cloud("backup-schedule.set"), bulk=True)
@routes.action(f"{_PATH}/resume", "Resume", cloud("backup-schedule.set"), bulk=True)
async def pause(visit: Visit) -> Done:
    paused = visit.path.endswith("/pause")
    changed = await visit.ask(SetSchedule(*things.target(visit), ScheduleSettings(paused=paused)))
    return Done(f"{'Paused' if paused else 'Resumed'} schedule {changed.record.name}")


_DELETE: Final = Form(intro="Its backups stay until you delete them.")


@routes.action(f"{_PATH}/delete", "Delete", cloud("backup-schedule.delete"), form=_DELETE, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    return Done(f"Deleted schedule {(await visit.ask(DeleteSchedule(*things.target(visit)))).record.name}")
