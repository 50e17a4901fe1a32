"""The options of `ringstead alarm create` and `set`, and the settings that they stand for."""

from __future__ import annotations

from typing import Final

import click

from ringstead.commands.cloud.options import combined, given
from ringstead.commands.cloud.resources import Fields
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


def settings_from(session: Session, project: str, options: Fields, old: Fields) -> Fields:
    """The settings that the options change. `old` is empty for a new alarm. Raises UsageError."""
    options = {name: value for name, value in given(**options).items() if value != ()}
    settings: Fields = {
        key: options[key] for key in ("repeat_actions", "severity", "description", "enabled") if key in options
    }
    settings |= _actions(options, old)
    if old and not options.keys() & {*_OF_METRICS, "server", "group", "event", "where", "load_balancer"}:
        return settings
    _refuse_together(options, "server", "group")
    _refuse_together(options, "above", "below")
    _refuse_together(options, "load_balancer", *_OF_METRICS, "server", "group", "event", "where")
    _refuse_together(options, "event", *_OF_METRICS)
    rule = old.get("rule", {})
    if "load_balancer" in options:
        rule = (rule if "pool_id" in rule else {}) | {"pool_id": _pool_id(session, project, options["load_balancer"])}
        return settings | {"type": MEMBER_HEALTH, "rule": rule}
    if "event" in options or ("event_type" in rule and not options.keys() & _OF_METRICS):
        repeats = {} if "event_type" in rule else {"repeat_actions": True}
        return (
            repeats
            | settings
            | {"type": EVENT, "rule": _event_rule(session, project, options, {} if repeats else rule)}
        )
    rule = _threshold_rule(options, rule if "metric" in rule else {"metric": "cpu_util", **periods_for(300)})
    return settings | {"type": SERVER_THRESHOLD if rule.get("resource_id") else GROUP_THRESHOLD, "rule": rule}


def _refuse_together(options: Fields, name: str, *others: str) -> None:
    if name in options and (other := next((each for each in others if each in options), "")):
        raise UsageError(f"give either --{name.replace('_', '-')} or --{other.removesuffix('_s')}, not both")


def _threshold_rule(options: Fields, old: Fields) -> Fields:
    if "where" in options:
        raise UsageError("--where needs --event")
    rule = dict(old)
    if "metric" in options:
        method = rule.get("aggregation_method", "").removeprefix(RATE)
        rule |= {"metric": options["metric"], "aggregation_method": method}
    if "method" in options:
        rule["aggregation_method"] = RATE * (rule["metric"] not in GAUGES) + options["method"]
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


def _periods(window_s: int, rule: Fields) -> Fields:
    """A counter's limit is for one period, so its period stays."""
    step_s = slot_s(window_s) if rule["metric"] in GAUGES else rule["granularity"]
    if not 0 < window_s <= WINDOW_S_MAX or window_s % step_s:
        raise UsageError(f"--for must be a multiple of {step_s} seconds, and at most 1d")
    return periods_for(window_s) if rule["metric"] in GAUGES else {"evaluation_periods": window_s // step_s}


def _event_rule(session: Session, project: str, options: Fields, old: Fields) -> Fields:
    """A condition replaces the earlier ones on its trait, and an empty value removes them."""
    if wrong := [each for each in options.get("where", ()) if "=" not in each]:
        raise UsageError(f"--where {short(wrong[0])!r} lacks its value; write it like state=stopped")
    traits = dict(each.removeprefix("traits.").split("=", 1) for each in options.get("where", ()))
    if "server" in options:
        traits["instance_id"] = session.send(ShowServer(options["server"], project))["server"]["id"]
    traits |= given(server_group=options.get("group"))
    kept = [each for each in old.get("query", ()) if each["field"].removeprefix("traits.") not in traits]
    added = [{"field": f"traits.{name}", "value": value} for name, value in traits.items() if value]
    return old | given(event_type=options.get("event")) | {"query": kept + added}


def _pool_id(session: Session, project: str, text: str) -> str:
    name, _, wanted = text.partition("/")
    pools = session.send(ShowBalancer(name, project))["answer"]["configuration"]["pools"]
    if len(found := [each["id"] for each in pools if wanted in ("", each["id"], each["name"])]) != 1:
        choices = " or ".join(f"{name}/{each['name'] or each['id']}" for each in pools)
        raise UsageError(f"name one pool: {choices}" if pools else f"load balancer {name} has no pool; add one first")
    return str(found[0])


def _actions(options: Fields, old: Fields) -> Fields:
    lists: Fields = {key: [] for key in _LISTS.values() if options.get("no_actions")}
    mails, urls = [f"mailto:{each}" for each in options.get("recipients", ())], options.get("url", ())
    if "on" in options and not (mails or urls):
        raise UsageError("--on needs --mail or --url")
    for key in (_LISTS[state] for state in options.get("on", ("alarm",)) if mails or urls):
        kept = [url for url in (old | lists).get(key, ()) if not (mails if url.startswith("mailto:") else urls)]
        lists[key] = [*kept, *mails, *urls]
    return lists
