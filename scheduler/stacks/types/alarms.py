"""Aodh's alarms. Ceilometer's old threshold alarm becomes an alarm on a group of servers."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Set
from functools import partial
from typing import Any, Final

from scheduler.alarms.actions import kind_of
from scheduler.alarms.filters import COMPARISONS
from scheduler.alarms.meters import GAUGES, METERS
from scheduler.alarms.settings import BadSetting, checked_settings, settings_of
from scheduler.errors import RequestError, ServiceError
from scheduler.records.applications.alarms import (
    ACTION_LISTS,
    EVENT,
    GROUP_THRESHOLD,
    MEMBER_HEALTH,
    SERVER_THRESHOLD,
    SEVERITIES,
)
from scheduler.requests.alarms import CheckAlarmActions, CreateAlarm, DeleteAlarm, ListAlarms, UpdateAlarm
from scheduler.stacks.hot.schema import BadProperty, Property, Values, first_unknown
from scheduler.stacks.resource_type import Demand, Outcome, Preview, Resource, ResourceType, Step
from scheduler.stacks.types.lookups import differences, or_none, resolve

_property = partial(Property, on_change="update")
_TIME_CONSTRAINT: Final = {
    "name": Property(description="A name for this window.", required=True),
    "description": Property(description="Any text."),
    "start": Property(description="When the window opens, as a cron expression.", required=True),
    "duration": Property("integer", "For how many seconds it stays open.", required=True),
    "timezone": Property(description="Such as Europe/Paris. The default is UTC."),
}
_CONDITION: Final = {
    "field": Property(description="What is compared.", required=True),
    "op": Property(description="The comparison.", default="eq", allowed=tuple(COMPARISONS)),
    "type": Property(description="How both sides are read: string, integer, float or datetime."),
    "value": Property(description="What it is compared with.", required=True),
}
_COMMON: Final = {
    "description": _property(description="Any text."),
    "enabled": _property("boolean", "Whether it is evaluated.", default=True),
    "severity": _property(description="Passed on to its actions.", default="low", allowed=SEVERITIES),
    "repeat_actions": _property("boolean", "Run the actions again while the state lasts.", default=True),
    "time_constraints": _property("list", "Evaluate it only then.", items=Property("map", fields=_TIME_CONSTRAINT)),
    **{
        key: _property("list", f"The URLs of the actions for the state `{state}`.", items=Property(), secret=True)
        for state, key in ACTION_LISTS.items()
    },
}
_PERIOD: Final = _property("integer", "The seconds in a period: a multiple of 30.", default=60)
_LIMIT: Final = {
    "threshold": _property("number", "The limit, in the metric's unit.", required=True),
    "comparison_operator": _property(description="When it is crossed.", default="eq", allowed=tuple(COMPARISONS)),
    "evaluation_periods": _property("integer", "In how many periods in a row it must be crossed.", default=1),
}
_GNOCCHI: Final = {
    "metric": _property(description="What is measured.", required=True, allowed=tuple(METERS)),
    "granularity": _PERIOD,
    "aggregation_method": _property(description="Such as mean, max, or for a counter rate:mean.", default="mean"),
    "resource_type": _property(description="Alarms watch servers.", default="instance", allowed=("instance",)),
    **_LIMIT,
}


class _Alarm(ResourceType):
    """What the alarm types share. A subclass names its Aodh type, and says how its properties become the rule."""

    alarm_type: str
    properties: Mapping[str, Property]
    property_of: Mapping[str, str] = {}
    """By a field of the rule: its property, where that has another name."""
    stand_ins: Values = {}
    """Valid values for the properties that often come from other resources, so that all others can be validated."""

    def rule(self, properties: Values) -> dict[str, Any]:
        """Return the fields of the alarm's rule: the properties that not all alarms have, under Aodh's names."""
        field_of = {name: field for field, name in self.property_of.items()}
        return {field_of.get(name, name): value for name, value in properties.items() if name not in _COMMON}

    def validate(self, properties: Values) -> None:
        """Check the actions' URLs, and the settings as far as they are known. Raises BadProperty."""
        for key in ACTION_LISTS.values():
            for index, url in _known_urls(properties[key]).items():
                try:
                    kind_of(url)
                except RequestError as error:
                    raise BadProperty(str(error), key, index) from None
        stand_ins = {**dict.fromkeys(_COMMON), **self.stand_ins}
        known = {key: stand_ins.get(key, each) if first_unknown(each) else each for key, each in properties.items()}
        if not first_unknown(known):
            self._settings(known)

    def _settings(self, properties: Values) -> dict[str, Any]:
        """Turn the properties into an alarm's checked settings. Raises BadProperty, with the path of the property."""
        common = {key: properties[key] for key in _COMMON}
        urls = {key: list(_known_urls(properties[key]).values()) for key in ACTION_LISTS.values()}
        try:
            return checked_settings({"type": self.alarm_type, "rule": self.rule(properties), **common, **urls})
        except BadSetting as error:
            path = error.path[1:] if error.path[0] == "rule" else error.path
            field, *rest = path
            raise BadProperty(error.problem, self.property_of.get(str(field), field), *rest) from None

    async def _resolved(self, step: Step) -> dict[str, Any]:
        """Return the alarm's settings with ids in place of names. They are saved, for `observe` to compare with."""
        properties = dict(step.properties)
        for key, each in self.properties.items():
            if each.refers_to:
                properties[key] = await resolve(step, each.refers_to, step.properties[key])
        settings = self._settings(properties)
        await step.save(settings=settings)
        return settings

    async def demand(self, preview: Preview, properties: Values, old: Resource | None) -> Demand:
        """Check that the cloud allows the new actions, and count a new alarm toward its quota."""
        for key in ACTION_LISTS.values():
            kept = (old and old.properties[key]) or ()
            urls = tuple(url for url in _known_urls(properties[key]).values() if url not in kept)
            try:
                await preview.ask(CheckAlarmActions(preview.project, urls))
            except ServiceError as error:
                raise BadProperty(str(error), key) from None
        return Demand({} if old else {"alarms": 1})

    async def create(self, step: Step) -> Outcome:
        """Create the alarm, under a name made from those of the stack and the resource."""
        settings = await self._resolved(step)
        name = f"{step.stack_name[:120]}-{step.name[:120]}-{step.id[-12:]}"  # as in Heat, where scripts look for it
        await step.ask(CreateAlarm(name, step.project, settings, any_name=True, id=step.id))
        return Outcome()

    async def update(self, step: Step, old: Values, changed: Set[str]) -> Outcome:
        """Send all of the alarm's settings again."""
        settings = await self._resolved(step)
        await step.ask(UpdateAlarm(step.id, step.project, settings))
        return Outcome()

    async def delete(self, step: Step) -> None:
        if await step.ask(ListAlarms(step.project, step.id)):
            await or_none(step.ask(DeleteAlarm(step.id, step.project)))

    async def observe(self, resource: Resource, last: Outcome) -> Outcome | None:
        """Read the alarm, and compare it with the settings that the stack last saved. None if it is gone."""
        found = await resource.ask(ListAlarms(resource.project, resource.id))
        if not found:
            return None
        wanted = resource.data.get("settings")
        if not wanted:
            return last
        actual = settings_of(found[0].record, found[0].actions)
        flat_wanted = wanted | wanted["rule"]
        flat_actual = dict.fromkeys(wanted["rule"]) | actual | actual["rule"]
        differing = differences(flat_wanted, flat_actual)
        by_property = {self.property_of.get(key, key): text for key, text in differing.items()}
        by_property |= {key: "it has other actions" for key in ACTION_LISTS.values() if key in differing}
        return Outcome(differences={key: text for key, text in by_property.items() if key in self.properties})

    async def suspend(self, step: Step) -> None:
        """Disable the alarm."""
        await self._enable(step, False)

    async def resume(self, step: Step) -> None:
        """Enable the alarm again, unless the template disables it."""
        await self._enable(step, step.properties["enabled"])

    async def _enable(self, step: Step, enabled: bool) -> None:
        """Enable or disable the alarm. The saved settings follow, so that a check reports no difference."""
        await step.save(settings={**step.data["settings"], "enabled": enabled})
        await step.ask(UpdateAlarm(step.id, step.project, {"enabled": enabled}))


def _known_urls(urls: object) -> dict[int, str]:
    """Return the known URLs in a list of actions, by index. An empty item is no action, as in Heat."""
    if not isinstance(urls, list):
        return {}
    return {index: url for index, url in enumerate(urls) if url and isinstance(url, str)}


class ServerAlarm(_Alarm):
    """An alarm on a metric of one server."""

    name = "OS::Aodh::GnocchiResourcesAlarm"
    old_names = ("OS::Ceilometer::GnocchiResourcesAlarm",)
    alarm_type = SERVER_THRESHOLD
    properties = {
        "resource_id": _property(description="The server.", required=True, refers_to="nova.server"),
        **_GNOCCHI,
        **_COMMON,
    }
    stand_ins = {"resource_id": "server"}


class GroupAlarm(_Alarm):
    """An alarm on a metric of all servers that match a query, such as the members of a scaling group."""

    name = "OS::Aodh::GnocchiAggregationByResourcesAlarm"
    old_names = ("OS::Ceilometer::GnocchiAggregationByResourcesAlarm",)
    alarm_type = GROUP_THRESHOLD
    properties = {
        "query": _property("any", 'Such as `{"=": {"server_group": "NAME"}}`, as a map or as JSON.', required=True),
        **_GNOCCHI,
        **_COMMON,
    }
    stand_ins = {"query": "{}"}

    def rule(self, properties: Values) -> dict[str, Any]:
        """Return the fields of the rule, with the query as JSON text."""
        query = properties["query"]
        return super().rule(properties) | {"query": query if isinstance(query, str) else json.dumps(query)}


class MeterAlarm(_Alarm):
    """Ceilometer's alarm on a metric of all servers with some metadata."""

    name = "OS::Aodh::Alarm"
    old_names = ("OS::Ceilometer::Alarm", "OS::Metering::Alarm")
    alarm_type = GROUP_THRESHOLD
    properties = {
        "meter_name": _property(description="What is measured.", required=True, allowed=GAUGES),
        "period": _PERIOD,
        "statistic": _property(
            description="How values are combined.", default="avg", allowed=("avg", "min", "max", "sum")
        ),
        "matching_metadata": _property("map", "`metadata.user_metadata.X` matches the servers' key `metering.X`."),
        "query": _property(
            "list", "Conditions on metadata or `resource_id`.", items=Property("map", fields=_CONDITION)
        ),
        **_LIMIT,
        **_COMMON,
    }
    property_of = {"metric": "meter_name", "granularity": "period", "aggregation_method": "statistic"}
    stand_ins = {"matching_metadata": None, "query": None}

    def rule(self, properties: Values) -> dict[str, Any]:
        """Translate Ceilometer's properties into the rule of a group alarm, with one query for all conditions."""
        rule = super().rule(properties)
        metadata = rule.pop("matching_metadata") or {}
        terms = [{"=": {_metering(key): str(value)}} for key, value in metadata.items()]
        for index, each in enumerate(rule["query"] or ()):
            if each["type"] not in (None, "string"):
                raise BadProperty("servers are matched by text; use string", "query", index, "type")
            field = each["field"]
            if field in ("resource", "resource_id"):
                field = "id"
            elif field.startswith("metadata."):
                field = _metering(field)
            terms.append({each["op"]: {field: each["value"]}})
        method = rule["aggregation_method"].replace("avg", "mean")
        query = {"and": terms} if terms else {}
        return rule | {"aggregation_method": method, "query": json.dumps(query)}


def _metering(key: str) -> str:
    """Turn any of Ceilometer's spellings of a metadata key into the query field `metadata.metering.KEY`."""
    return re.sub(r"^(metadata\.)?(user_metadata\.|metering\.)?", "metadata.metering.", key)


class EventAlarm(_Alarm):
    """An alarm that fires when something happens to a server, volume or backup."""

    name = "OS::Aodh::EventAlarm"
    alarm_type = EVENT
    properties = {
        "event_type": _property(description="Such as `compute.instance.update` or `*.error`.", default="*"),
        "query": _property("list", "Conditions, such as on `traits.state`.", items=Property("map", fields=_CONDITION)),
        **_COMMON,
    }
    stand_ins = {"query": None}


class MemberHealthAlarm(_Alarm):
    """An alarm on the members of a load balancer's pool. Its action `trust+heat://` replaces those that fail."""

    name = "OS::Aodh::LBMemberHealthAlarm"
    alarm_type = MEMBER_HEALTH
    properties = {
        "pool": _property(description="The pool. It needs a health monitor.", required=True, refers_to="octavia.pool"),
        "autoscaling_group_id": _property(description="The scaling group of the members.", required=True),
        "stack": _property(description="The group's stack. It is only shown: the group is found by its id."),
        **_COMMON,
    }
    property_of = {"pool_id": "pool", "stack_id": "stack"}
    stand_ins = {"pool": "pool", "autoscaling_group_id": "group", "stack": None}


TYPES: Final = (ServerAlarm(), GroupAlarm(), MeterAlarm(), EventAlarm(), MemberHealthAlarm())
