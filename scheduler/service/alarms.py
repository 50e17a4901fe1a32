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
    def create(transaction: TransactionContext) -> AlarmRecord:
        alarm_id, now_s = request.id or transaction.new_id(), transaction.now_s
        settings = _admitted(context, transaction.connection, request, {})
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
    def update(transaction: TransactionContext) -> AlarmRecord:
        connection, now_s = transaction.connection, transaction.now_s
        store.lock_name(connection, LOCK)  # before the alarm, as the evaluator does
        alarm = references.owned(connection, AlarmRecord, request.name, request.project, lock=True)
        old = settings_of(alarm, actions.open_actions(context.secrets, alarm))
        settings = _admitted(context, connection, request, old)
        changed = {key: value for key, value in settings.items() if value != old[key]}
        columns = _columns(context, alarm.id, settings)
        if changed.keys() & {"rule", "enabled"}:
            _begin_watching(connection, alarm.project, alarm.id, settings)
            columns["watching_s"] = now_s
        if changed.get("enabled") and alarm.reason.startswith(HELD):
            columns["reason"] = NOT_EVALUATED
        if request.new_name not in ("", displayed(alarm)):
            changed["name"] = request.new_name
            columns |= _new_names(connection, alarm, request)
        if changed:
            changed |= {"previous_rule": old["rule"]} if "rule" in changed else {}
            store.change(connection, AlarmRecord, alarm.id, **columns, updated_s=now_s)
            history.add_entry(transaction, alarm, RULE_CHANGE, _without_secrets(changed))
        if request.state not in ("", alarm.state):
            reason = "Manually set via API"
            store.change(connection, AlarmRecord, alarm.id, state=request.state, reason=reason, state_s=now_s)
            history.add_entry(transaction, alarm, TRANSITION, {"state": request.state, "transition_reason": reason})
        return store.get(connection, AlarmRecord, alarm.id)

    return await context.request(update)


def _admitted(context: Context, connection: Connection, request: CreateAlarm | UpdateAlarm, old: Settings) -> Settings:
    """The settings after the request. What it leaves alone may name a deleted server, or a URL that was once allowed."""
    if request.state not in ("", *ACTION_LISTS):
        raise RequestError(f"there is no state {short(request.state)!r}; use one of {', '.join(ACTION_LISTS)}")
    given = dict(request.settings)
    for key in ACTION_LISTS.values():
        if context.caller.is_restricted and isinstance(given.get(key), list | tuple):
            given[key] = actions.with_signal_secrets(given[key], old.get(key, ()))
    settings = checked_settings({**old, **given})
    rule = settings["rule"]
    is_new_event = settings["type"] == EVENT and needs_format_5(rule["event_type"])
    if is_new_event and not context.tools.has_format_5():
        raise RequestError("images can be watched once an operator has run `ringstead upgrade finish`")
    if rule.get("resource_id") not in (None, old.get("rule", {}).get("resource_id")):
        rule["resource_id"] = references.mentioned(connection, ServerRecord, rule["resource_id"], request.project).id
    for key in ACTION_LISTS.values():
        for url in settings[key]:
            if url not in old.get(key, ()):
                actions.check_allowed(url, context.controller.self_service)
            if actions.kind_of(url) is actions.ActionKind.REPLACE_MEMBERS and not rule.get("autoscaling_group_id"):
                raise RequestError(f"the action {url} needs a member-health alarm with an autoscaling_group_id")
    return settings


def _begin_watching(connection: Connection, project: str, alarm_id: str, settings: Settings) -> None:
    if settings["type"] == EVENT and settings["enabled"]:
        store.lock_name(connection, LOCK)
        count = partial(store.count_of, connection, AlarmRecord, project=project, type=EVENT, enabled=True)
        if count() - count(id=alarm_id) >= FIRINGS_MAX:  # they all fire in one transaction
            raise RequestError(f"a project has at most {FIRINGS_MAX} enabled event alarms; let one watch many servers")
        if not count():
            events.watch_project(connection, project)


def _columns(context: Context, alarm_id: str, settings: Settings) -> dict[str, Any]:
    return {key: value for key, value in settings.items() if key not in ACTION_LISTS.values()} | {
        "rule": AlarmRule.of(settings["rule"]),
        "time_constraints": tuple(settings["time_constraints"]),
        "sealed_actions": actions.seal_actions(context.secrets, alarm_id, settings),
    }


def _new_names(connection: Connection, alarm: AlarmRecord, request: UpdateAlarm) -> dict[str, Any]:
    if request.any_name:
        return names_for(connection, AlarmRecord, alarm.id, request.new_name, project=alarm.project)
    name = check_name("alarm", request.new_name)
    if name != alarm.name and store.count_of(connection, AlarmRecord, project=alarm.project, name=name):
        raise store.NameTaken(f"there is an alarm {name!r} already")
    return {"name": name, "display_name": None}


def _without_secrets(settings: Settings) -> dict[str, Any]:
    lists = ACTION_LISTS.values()
    return {key: list(map(actions.without_secret, value)) if key in lists else value for key, value in settings.items()}


@handles(CheckAlarmActions)
async def check_alarm_actions(request: CheckAlarmActions, context: Context) -> None:
    for url in request.urls:
        actions.check_allowed(url, context.controller.self_service)


def _details(context: Context, connection: Connection, alarms: Sequence[AlarmRecord]) -> tuple[AlarmDetails, ...]:
    names = _names(connection, alarms)
    changer = replace(context, action=UpdateAlarm.action)

    def shown_actions(alarm: AlarmRecord) -> dict[str, tuple[str, ...]]:
        urls = actions.open_actions(context.secrets, alarm)
        shown = urls if changer.sees("alarm", alarm.name, alarm.project) else _without_secrets(urls)
        if context.caller.is_restricted:
            shown = {key: [actions.without_signal_secret(url) for url in each] for key, each in shown.items()}
        return {key: tuple(value) for key, value in shown.items()}

    return tuple(
        AlarmDetails(replace(each, sealed_actions=None), shown_actions(each), condition_text(each, names[each.project]))
        for each in alarms
    )


def _names(connection: Connection, alarms: Sequence[AlarmRecord]) -> dict[str, dict[str, str]]:
    """The servers and pools that they watch, by project and id."""
    names: dict[str, dict[str, str]] = defaultdict(dict)
    values = {str(term["value"]) for each in alarms if each.type == EVENT for term in each.rule.query}
    values |= {each.rule.resource_id for each in alarms}
    for server in store.find_all(connection, ServerRecord, [each for each in values if each.isprintable()]):
        names[server.project][server.id] = displayed(server)
    for pool in store.find_all(connection, MemberPoolRecord, sorted({each.rule.pool_id for each in alarms})):
        if balancer := store.find(connection, BalancerRecord, pool.balancer_id):
            names[balancer.project][pool.id] = "/".join(filter(None, (displayed(balancer), pool.name)))
    return names


def _find(context: Context, connection: Connection, request: ShowAlarm | ListAlarmHistory) -> AlarmRecord:
    alarm = references.owned(connection, AlarmRecord, request.name, context.searched(request.project))
    context.require("alarm", alarm.name, alarm.project)
    return alarm


@handles(ListAlarms)
async def list_alarms(request: ListAlarms, context: Context) -> tuple[AlarmDetails, ...]:
    def read(connection: Connection) -> tuple[AlarmDetails, ...]:
        alarms = store.of_project(connection, AlarmRecord, context.searched(request.project), request.id)
        return _details(context, connection, context.visible("alarm", alarms))

    return await context.read(read)


@handles(ShowAlarm)
async def show_alarm(request: ShowAlarm, context: Context) -> AlarmDetails:
    (details,) = await context.read(lambda each: _details(context, each, [_find(context, each, request)]))
    if details.record.type == EVENT:
        return details
    observer = Observer(context.controller, await _servers(context, details.record.project))
    return replace(details, now=(await observer.decide(details.record)).reason)


@handles(ListAlarmHistory)
async def list_alarm_history(request: ListAlarmHistory, context: Context) -> tuple[AlarmHistoryRecord, ...]:
    def read(connection: Connection) -> list[AlarmHistoryRecord]:
        return store.all_of(connection, AlarmHistoryRecord, alarm_id=_find(context, connection, request).id)

    return tuple(sorted(await context.read(read), key=lambda entry: -entry.number))


@handles(SearchServers)
async def search_servers(request: SearchServers, context: Context) -> tuple[Mapping[str, Any], ...]:
    wanted = parse_filter(request.query, resources.FIELDS)
    servers = sorted(await _servers(context, context.searched(request.project)), key=lambda each: each.id)
    return tuple(await passing(wanted, map(resources.as_resource, context.visible("server", servers))))


async def _servers(context: Context, project: str) -> list[ServerRecord]:
    cached = await context.read(lambda connection: context.controller.servers.read(connection, project))
    return [each.record for each in cached]


@handles(DeleteAlarm)
async def delete_alarm(request: DeleteAlarm, context: Context) -> AlarmRecord:
    def delete(transaction: TransactionContext) -> AlarmRecord:
        alarm = references.owned(transaction.connection, AlarmRecord, request.name, request.project, lock=True)
        history.forget(transaction.connection, alarm.id)
        store.remove(transaction.connection, AlarmRecord, alarm.id)
        return alarm

    return await context.request(delete)
