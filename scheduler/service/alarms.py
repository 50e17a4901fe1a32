"""Alarms: what can be asked for. Only those who may change an alarm see the secrets in its actions."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import trio
from sqlalchemy import Connection

from ringstead_common.messages import short
from scheduler.alarms import actions, events, history, resources
from scheduler.alarms.evaluator import LOCK, Evaluator
from scheduler.alarms.event_alarms import FIRINGS_MAX
from scheduler.alarms.event_types import needs_format_5
from scheduler.alarms.filters import parse_filter, passing
from scheduler.alarms.firing import Firing
from scheduler.alarms.observer import Observer
from scheduler.alarms.outbox import Outbox, Send
from scheduler.alarms.settings import checked_settings, settings_of
from scheduler.alarms.wording import condition_text
from scheduler.answers.alarms import AlarmDetails
from scheduler.errors import RequestError
from scheduler.leases.attempts import HELD
from scheduler.lifecycle.controller import Controller
from scheduler.records import store
from scheduler.records.applications.alarms import (
    ACTION_LISTS,
    CREATION,
    EVENT,
    NO_DATA,
    NOT_EVALUATED,
    RULE_CHANGE,
    TRANSITION,
    AlarmHistoryRecord,
    AlarmRecord,
    AlarmRule,
)
from scheduler.records.network.balancers import BalancerRecord, MemberPoolRecord
from scheduler.records.secrets import PoolSecrets
from scheduler.records.types import ServerRecord
from scheduler.requests.alarms import (
    CheckAlarmActions,
    CreateAlarm,
    DeleteAlarm,
    ListAlarmHistory,
    ListAlarms,
    SearchServers,
    ShowAlarm,
    UpdateAlarm,
)
from scheduler.service.repeats import repeatable
from scheduler.service.service import CloudService, Context, handles
from scheduler.stacks.engine import signals
from scheduler.transactions import references
from scheduler.transactions.display_names import displayed, names_for
from scheduler.transactions.new_records import add_record
from scheduler.transactions.operations import TransactionContext, check_name

Settings = Mapping[str, Any]


async def run_alarms(controller: Controller, cloud: CloudService, secrets: PoolSecrets, send: Send) -> None:
    """Evaluate alarms and send their messages, until cancelled."""
    outbox = Outbox(controller, secrets, send)

    def wake() -> None:
        outbox.wake()
        cloud.stacks.wake()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(outbox.run)
        await Evaluator(controller, Firing(secrets, signals.deliver, signals.deliver_to), wake).run()


@handles(CreateAlarm)
@repeatable(AlarmRecord)
async def create_alarm(request: CreateAlarm, context: Context) -> AlarmRecord:
    """Check the settings, and store a new alarm with the first entry of its history."""

    def create(transaction: TransactionContext) -> AlarmRecord:
        alarm_id = request.id or transaction.new_id()
        now_s = transaction.now_s
        settings = _settings_after(context, transaction.connection, request, {})
        _begin_watching(transaction.connection, request.project, alarm_id, settings)
        alarm = AlarmRecord(
            id=alarm_id,
            name=request.name,
            project=request.project,
            creator=transaction.user,
            state=request.state or NO_DATA,
            state_s=now_s,
            updated_s=now_s,
            watching_s=now_s,
            **_columns(context, alarm_id, settings),
        )
        alarm = add_record(transaction, alarm, any_name=request.any_name)
        history.add_entry(transaction, alarm, CREATION, {"name": request.name, **_without_secrets(settings)})
        return alarm

    return await context.request(create)


@handles(UpdateAlarm)
async def update_alarm(request: UpdateAlarm, context: Context) -> AlarmRecord:
    """Change an alarm's settings, name or state, and note that in its history. No action runs."""

    def update(transaction: TransactionContext) -> AlarmRecord:
        connection = transaction.connection
        now_s = transaction.now_s
        store.lock_name(connection, LOCK)  # before the alarm, as the evaluator does
        alarm = references.owned(connection, AlarmRecord, request.name, request.project, lock=True)
        old = settings_of(alarm, actions.open_actions(context.secrets, alarm))
        settings = _settings_after(context, connection, request, old)
        changed = {key: value for key, value in settings.items() if value != old[key]}
        columns = _columns(context, alarm.id, settings, alarm)
        if changed.keys() & {"rule", "enabled"}:
            _begin_watching(connection, alarm.project, alarm.id, settings)
            columns["watching_s"] = now_s
        if changed.get("enabled") and _is_held(alarm):
            columns["reason"] = NOT_EVALUATED
        if request.new_name not in ("", displayed(alarm)):
            changed["name"] = request.new_name
            columns |= _new_names(connection, alarm, request)
        if "rule" in changed:
            changed["previous_rule"] = old["rule"]
        if changed:
            store.change(connection, AlarmRecord, alarm.id, **columns, updated_s=now_s)
            history.add_entry(transaction, alarm, RULE_CHANGE, _without_secrets(changed))
        if request.state not in ("", alarm.state):
            reason = "Manually set via API"
            store.change(connection, AlarmRecord, alarm.id, state=request.state, reason=reason, state_s=now_s)
            history.add_entry(transaction, alarm, TRANSITION, {"state": request.state, "transition_reason": reason})
        return store.get(connection, AlarmRecord, alarm.id)

    return await context.request(update)


def _is_held(alarm: AlarmRecord) -> bool:
    """Return whether the evaluator has disabled the alarm. Its record has no field for that; the stored reason tells."""
    return alarm.reason.startswith(HELD)


def _settings_after(
    context: Context, connection: Connection, request: CreateAlarm | UpdateAlarm, old: Settings
) -> Settings:
    """Merge the request's settings into `old`, check them, and return all of them. Raises SchedulerError.

    A server's name in the rule becomes its id. What the request leaves alone may name a deleted server, or a URL that
    was once allowed.
    """
    if request.state not in ("", *ACTION_LISTS):
        raise RequestError(f"there is no state {short(request.state)!r}; use one of {', '.join(ACTION_LISTS)}")
    given = dict(request.settings)
    for key in ACTION_LISTS.values():
        if context.caller.is_restricted and isinstance(given.get(key), list | tuple):
            given[key] = actions.with_signal_secrets(given[key], old.get(key, ()))
    settings = checked_settings({**old, **given})
    rule = settings["rule"]
    watches_only_images = settings["type"] == EVENT and needs_format_5(rule["event_type"])
    if watches_only_images and not context.tools.has_format_5():
        raise RequestError("images can be watched once an operator has run `ringstead upgrade finish`")
    old_server = old.get("rule", {}).get("resource_id")
    if rule.get("resource_id") not in (None, old_server):
        server = references.mentioned(connection, ServerRecord, rule["resource_id"], request.project)
        rule["resource_id"] = server.id
    for key in ACTION_LISTS.values():
        for url in settings[key]:
            if url not in old.get(key, ()):
                actions.check_allowed(url, context.controller.self_service)
            if actions.kind_of(url) is actions.ActionKind.REPLACE_MEMBERS and not rule.get("autoscaling_group_id"):
                raise RequestError(f"the action {url} needs a member-health alarm with an autoscaling_group_id")
    return settings


def _begin_watching(connection: Connection, project: str, alarm_id: str, settings: Settings) -> None:
    """Prepare for an enabled event alarm: check the project's limit, and for its first one note the present states.

    Does nothing for other alarms. Raises RequestError.
    """
    if settings["type"] != EVENT or not settings["enabled"]:
        return
    store.lock_name(connection, LOCK)
    count = partial(store.count_of, connection, AlarmRecord, project=project, type=EVENT, enabled=True)
    enabled_count = count()
    other_count = enabled_count - count(id=alarm_id)
    if other_count >= FIRINGS_MAX:  # they all fire in one transaction
        raise RequestError(f"a project has at most {FIRINGS_MAX} enabled event alarms; let one watch many servers")
    if not enabled_count:
        events.watch_project(connection, project)


def _columns(context: Context, alarm_id: str, settings: Settings, before: AlarmRecord | None = None) -> dict[str, Any]:
    """Return the fields of an alarm's record for these settings, with the actions sealed."""
    columns = {key: value for key, value in settings.items() if key not in ACTION_LISTS.values()}
    columns["rule"] = AlarmRule.of(settings["rule"])
    columns["time_constraints"] = tuple(settings["time_constraints"])
    columns["sealed_actions"] = actions.seal_actions(context.secrets, alarm_id, settings, before)
    return columns


def _new_names(connection: Connection, alarm: AlarmRecord, request: UpdateAlarm) -> dict[str, Any]:
    """Return `name` and `display_name` of a renamed alarm. Unless any name is allowed, an invalid or taken one raises."""
    if request.any_name:
        return names_for(connection, AlarmRecord, alarm.id, request.new_name, project=alarm.project)
    name = check_name("alarm", request.new_name)
    if name != alarm.name and store.count_of(connection, AlarmRecord, project=alarm.project, name=name):
        raise store.NameTaken(f"there is an alarm {name!r} already")
    return {"name": name, "display_name": None}


def _without_secrets(settings: Settings) -> dict[str, Any]:
    """Return a copy of the settings in which the URLs of actions are masked."""
    masked = dict(settings)
    for key in ACTION_LISTS.values():
        if key in settings:
            masked[key] = [actions.without_secret(url) for url in settings[key]]
    return masked


@handles(CheckAlarmActions)
async def check_alarm_actions(request: CheckAlarmActions, context: Context) -> None:
    """Raise RequestError if the operator does not allow one of these URLs as an action."""
    for url in request.urls:
        actions.check_allowed(url, context.controller.self_service)


def _details(context: Context, connection: Connection, alarms: Sequence[AlarmRecord]) -> tuple[AlarmDetails, ...]:
    """Return the alarms as the caller may see them, each with its actions and its condition in words.

    URLs are masked unless the caller may change the alarm. A restricted caller never sees a signal URL's secret.
    """
    names = _mentioned_names(connection, alarms)
    changer = replace(context, action=UpdateAlarm.action)
    details = []
    for alarm in alarms:
        urls = actions.open_actions(context.secrets, alarm)
        if not changer.sees("alarm", alarm.name, alarm.project):
            urls = _without_secrets(urls)
        if context.caller.is_restricted:
            urls = {key: [actions.without_signal_secret(url) for url in each] for key, each in urls.items()}
        shown = {key: tuple(each) for key, each in urls.items()}
        condition = condition_text(alarm, names[alarm.project])
        details.append(AlarmDetails(replace(alarm, sealed_actions=None), shown, condition))
    return tuple(details)


def _mentioned_names(connection: Connection, alarms: Sequence[AlarmRecord]) -> dict[str, dict[str, str]]:
    """Return the names of the servers and the load balancers' pools that the alarms mention, by project and id."""
    mentioned = {alarm.rule.resource_id for alarm in alarms}
    for alarm in alarms:
        if alarm.type == EVENT:
            mentioned.update(str(condition["value"]) for condition in alarm.rule.query)
    names: dict[str, dict[str, str]] = defaultdict(dict)
    possible_ids = [each for each in mentioned if each.isprintable()]
    for server in store.find_all(connection, ServerRecord, possible_ids):
        names[server.project][server.id] = displayed(server)
    pool_ids = sorted({alarm.rule.pool_id for alarm in alarms})
    for pool in store.find_all(connection, MemberPoolRecord, pool_ids):
        balancer = store.find(connection, BalancerRecord, pool.balancer_id)
        if balancer is not None:
            names[balancer.project][pool.id] = "/".join(filter(None, (displayed(balancer), pool.name)))
    return names


def _find(context: Context, connection: Connection, request: ShowAlarm | ListAlarmHistory) -> AlarmRecord:
    """Return the alarm that the request names. Raises an error if there is none, or the caller has no right to it."""
    alarm = references.owned(connection, AlarmRecord, request.name, context.searched(request.project))
    context.require("alarm", alarm.name, alarm.project)
    return alarm


@handles(ListAlarms)
async def list_alarms(request: ListAlarms, context: Context) -> tuple[AlarmDetails, ...]:
    """Return the alarms that the caller may see, of one project or of all."""

    def read(connection: Connection) -> tuple[AlarmDetails, ...]:
        alarms = store.of_project(connection, AlarmRecord, context.searched(request.project), request.id)
        return _details(context, connection, context.visible("alarm", alarms))

    return await context.read(read)


@handles(ShowAlarm)
async def show_alarm(request: ShowAlarm, context: Context) -> AlarmDetails:
    """Return one alarm. Unless it watches events, its rule is evaluated to show what it finds now; nothing fires."""

    def read(connection: Connection) -> AlarmDetails:
        alarm = _find(context, connection, request)
        return _details(context, connection, [alarm])[0]

    details = await context.read(read)
    if details.record.type == EVENT:
        return details
    observer = Observer(context.controller, await _servers(context, details.record.project))
    decision = await observer.decide(details.record)
    return replace(details, now=decision.reason)


@handles(ListAlarmHistory)
async def list_alarm_history(request: ListAlarmHistory, context: Context) -> tuple[AlarmHistoryRecord, ...]:
    """Return an alarm's history, newest first."""

    def read(connection: Connection) -> list[AlarmHistoryRecord]:
        alarm = _find(context, connection, request)
        return store.all_of(connection, AlarmHistoryRecord, alarm_id=alarm.id)

    entries = await context.read(read)
    return tuple(sorted(entries, key=lambda entry: -entry.number))


@handles(SearchServers)
async def search_servers(request: SearchServers, context: Context) -> tuple[Mapping[str, Any], ...]:
    """Return the visible servers that match a group alarm's query, as Gnocchi's resources, ordered by id."""
    wanted = parse_filter(request.query, resources.FIELDS)
    servers = await _servers(context, context.searched(request.project))
    servers.sort(key=lambda server: server.id)
    visible = context.visible("server", servers)
    return tuple(await passing(wanted, map(resources.as_resource, visible)))


async def _servers(context: Context, project: str) -> list[ServerRecord]:
    """Return a project's servers from the controller's cache; with an empty name, those of all projects."""
    cached = await context.read(lambda connection: context.controller.servers.read(connection, project))
    return [each.record for each in cached]


@handles(DeleteAlarm)
async def delete_alarm(request: DeleteAlarm, context: Context) -> AlarmRecord:
    """Remove an alarm with its history and its unsent messages, and return its last record."""

    def delete(transaction: TransactionContext) -> AlarmRecord:
        alarm = references.owned(transaction.connection, AlarmRecord, request.name, request.project, lock=True)
        history.forget(transaction.connection, alarm.id)
        store.remove(transaction.connection, AlarmRecord, alarm.id)
        return alarm

    return await context.request(delete)
