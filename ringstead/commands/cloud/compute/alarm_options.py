"""The options of `ringstead alarm create` and `set`, and the settings that they stand for."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

import click

from ringstead.commands.cloud.options import combined, given
from ringstead.commands.cloud.session import Session
from ringstead.commands.cloud.when import Duration
from ringstead.errors import UsageError
from ringstead_common.messages import short
from scheduler.alarms.meters import GAUGES, METHODS, RATE, WINDOW_S_MAX, group_query, periods_for, slot_s
from scheduler.records.applications.alarms import (
    ACTION_LISTS,
    EVENT,
    GROUP_THRESHOLD,
    MEMBER_HEALTH,
    SERVER_THRESHOLD,
    SEVERITIES,
)
from scheduler.requests.balancers import ShowBalancer
from scheduler.requests.servers import ShowServer

if TYPE_CHECKING:
    from scheduler.answers.as_json.alarms import AlarmJson

Options = dict[str, Any]
"""The values of `alarm_options`, by their names in Python."""
Settings = dict[str, Any]
"""An alarm's settings, or its rule, with the keys of the Alarming API."""

_PLAIN_SETTINGS: Final = ("repeat_actions", "severity", "description", "enabled")
_OF_SUBJECTS: Final = ("server", "group", "event", "where")
_OF_METRICS: Final = ("metric", "above", "below", "for_s", "method")
_LISTS: Final = dict(zip(("alarm", "ok", "no-data"), ACTION_LISTS.values(), strict=True))

alarm_options = combined(
    click.option("--server", metavar="NAME", help="Watch this server."),
    click.option(
        "--group", metavar="VALUE", help="Watch the servers with this metering.server_group in their metadata."
    ),
    click.option(
        "--metric", type=click.Choice(GAUGES), metavar="NAME", help=f"One of {', '.join(GAUGES)}.  [cpu_util]"
    ),
    click.option("--above", type=float, metavar="NUMBER", help="The upper limit: in percent, MiB or bytes a second."),
    click.option("--below", type=float, metavar="NUMBER", help="The lower limit."),
    click.option("--for", "for_s", type=Duration(), help="For how long the limit must be crossed.  [5m]"),
    click.option("--method", type=click.Choice(METHODS), help="How values are combined.  [mean]"),
    click.option("--event", metavar="TYPE", help="Watch for events, such as compute.instance.update or '*.error'."),
    click.option("--where", multiple=True, metavar="TRAIT=VALUE", help="Only such events, as in state=stopped."),
    click.option("--load-balancer", metavar="NAME[/POOL]", help="Watch the health of its members."),
    click.option("--mail", "recipients", multiple=True, metavar="ADDRESS", help="Send mail; repeatable."),
    click.option("--url", multiple=True, metavar="URL", help="Call a webhook or a scaling policy; repeatable."),
    click.option(
        "--on",
        multiple=True,
        type=click.Choice(list(_LISTS)),
        help="The states that --mail and --url are for; repeatable.  [alarm]",
    ),
    click.option(
        "--repeat/--no-repeat",
        "repeat_actions",
        default=None,
        help="Call URLs again while the state lasts, and act on each event.  [only for events]",
    ),
    click.option("--severity", type=click.Choice(SEVERITIES), help="Passed on to its actions.  [low]"),
    click.option("--description", help="Any text."),
    click.option("--enable/--disable", "enabled", default=None, help="Whether it is evaluated."),
)


def settings_from(session: Session, project: str, options: Options, old: AlarmJson | None) -> Settings:
    """Return the settings of an alarm that the options change. `old` is None for a new alarm. Raises UsageError."""
    options = {name: value for name, value in given(**options).items() if value != ()}
    settings: Settings = {key: options[key] for key in _PLAIN_SETTINGS if key in options}
    settings |= _actions(options, old["actions"] if old else {})
    changes_rule = any(name in options for name in (*_OF_METRICS, *_OF_SUBJECTS, "load_balancer"))
    if old and not changes_rule:
        return settings
    _refuse_together(options, "server", "group")
    _refuse_together(options, "above", "below")
    _refuse_together(options, "load_balancer", *_OF_METRICS, *_OF_SUBJECTS)
    _refuse_together(options, "event", *_OF_METRICS)

    # The old rule is kept only if it is of the same kind as the new one.
    old_rule = old["record"]["rule"] if old else {}
    if "load_balancer" in options:
        rule = dict(old_rule) if "pool_id" in old_rule else {}
        rule["pool_id"] = _pool_id(session, project, options["load_balancer"])
        return settings | {"type": MEMBER_HEALTH, "rule": rule}

    was_event_alarm = "event_type" in old_rule
    has_metric_options = any(name in options for name in _OF_METRICS)
    if "event" in options or (was_event_alarm and not has_metric_options):
        if not was_event_alarm:
            settings = {"repeat_actions": True} | settings
            old_rule = {}
        return settings | {"type": EVENT, "rule": _event_rule(session, project, options, old_rule)}

    if "metric" not in old_rule:
        old_rule = {"metric": "cpu_util", **periods_for(300)}
    rule = _threshold_rule(options, old_rule)
    alarm_type = SERVER_THRESHOLD if rule.get("resource_id") else GROUP_THRESHOLD
    return settings | {"type": alarm_type, "rule": rule}


def _refuse_together(options: Options, name: str, *others: str) -> None:
    """Raise UsageError if the option `name` was given together with one of `others`."""
    for other in others:
        if name in options and other in options:
            raise UsageError(f"give either --{name.replace('_', '-')} or --{other.removesuffix('_s')}, not both")


def _threshold_rule(options: Options, old: Settings) -> Settings:
    """Return the rule on a metric that results when the options change `old`. Raises UsageError."""
    if "where" in options:
        raise UsageError("--where needs --event")
    rule = dict(old)
    if "metric" in options:
        method = rule.get("aggregation_method", "").removeprefix(RATE)
        rule |= {"metric": options["metric"], "aggregation_method": method}
    if "method" in options:
        prefix = "" if rule["metric"] in GAUGES else RATE
        rule["aggregation_method"] = prefix + options["method"]
    if options.keys() & {"server", "group"}:
        query = group_query(options["group"]) if options.get("group") else None
        rule |= {"resource_id": options.get("server"), "query": query}
    for name, comparison in (("above", "gt"), ("below", "lt")):
        if name in options:
            rule |= {"comparison_operator": comparison, "threshold": str(options[name])}  # JSON has no NaN to refuse
    if "for_s" in options:
        rule |= _periods(options["for_s"], rule)
    if not (rule.get("resource_id") or rule.get("query")):
        raise UsageError("name what to watch: --server, --group, --event or --load-balancer")
    if "threshold" not in rule:
        raise UsageError("name a limit, such as --above 80 or --below 10")
    return rule


def _periods(window_s: int, rule: Settings) -> Settings:
    """Return the rule's fields that make it look at `window_s` seconds. Raises UsageError.

    A counter's limit is for one period, so the length of its period stays.
    """
    is_gauge = rule["metric"] in GAUGES
    step_s = slot_s(window_s) if is_gauge else rule["granularity"]
    if not 0 < window_s <= WINDOW_S_MAX or window_s % step_s:
        raise UsageError(f"--for must be a multiple of {step_s} seconds, and at most 1d")
    return periods_for(window_s) if is_gauge else {"evaluation_periods": window_s // step_s}


def _event_rule(session: Session, project: str, options: Options, old: Settings) -> Settings:
    """Return the rule on events that results when the options change `old`. Raises UsageError.

    A condition replaces the earlier ones on its trait, and an empty value removes them.
    """
    traits = {}
    for condition in options.get("where", ()):
        if "=" not in condition:
            raise UsageError(f"--where {short(condition)!r} lacks its value; write it like state=stopped")
        trait, _, value = condition.removeprefix("traits.").partition("=")
        traits[trait] = value
    if "server" in options:
        traits["instance_id"] = session.send(ShowServer(options["server"], project))["server"]["id"]
    traits |= given(server_group=options.get("group"))
    kept = [each for each in old.get("query", ()) if each["field"].removeprefix("traits.") not in traits]
    added = [{"field": f"traits.{name}", "value": value} for name, value in traits.items() if value]
    return old | given(event_type=options.get("event")) | {"query": kept + added}


def _pool_id(session: Session, project: str, text: str) -> str:
    """Return the id of the member pool that `BALANCER[/POOL]` names. Raises UsageError unless it is exactly one."""
    name, _, wanted = text.partition("/")
    pools = session.send(ShowBalancer(name, project))["answer"]["configuration"]["pools"]
    if not pools:
        raise UsageError(f"load balancer {name} has no pool; add one first")
    matching = [each for each in pools if wanted in ("", each["id"], each["name"])]
    if len(matching) != 1:
        choices = " or ".join(f"{name}/{each['name'] or each['id']}" for each in pools)
        raise UsageError(f"name one pool: {choices}")
    return matching[0]["id"]


def _actions(options: Options, old: Mapping[str, list[str]]) -> dict[str, list[str]]:
    """Return the lists of actions that the options change. `--mail` replaces old recipients, and `--url` other URLs."""
    lists: dict[str, list[str]] = {}
    if options.get("no_actions"):
        lists = {key: [] for key in _LISTS.values()}
    mails = [f"mailto:{each}" for each in options.get("recipients", ())]
    urls = options.get("url", ())
    if not (mails or urls):
        if "on" in options:
            raise UsageError("--on needs --mail or --url")
        return lists
    for state in options.get("on", ("alarm",)):
        key = _LISTS[state]
        kept = []
        for url in lists.get(key, old.get(key, [])):
            replacements = mails if url.startswith("mailto:") else urls
            if not replacements:
                kept.append(url)
        lists[key] = [*kept, *mails, *urls]
    return lists
