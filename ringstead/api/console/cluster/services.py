"""The background services and processes of this machine."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from proxy.monitoring.health.bodies import BodyCounts
from ringstead.api.console.cluster.survey import order, survey
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.view import Badge, Cell, Done, Field, Form, Page, Refused, Table
from ringstead.api.console.frame.visit import Visit
from ringstead.settings.figures import SHARE_RATE, parse_named_rate, rate_text
from ringstead_common.duration_text import short_duration

routes = Routes()


@routes.page("/services", "Services", ADMIN, menu=Menu("Cluster", "cog-6-tooth", 60))
async def services(visit: Visit) -> Page:
    found = await survey(visit)
    daemons = found.daemons
    background = Table(
        list(daemons),
        {
            "Service": str,
            "State": lambda name: _state(daemons[name]),
            "Purpose": lambda name: daemons[name]["text"],
            "Backlog": lambda name: _backlog(daemons[name]["statistics"]),
            "Limits": lambda name: tuple(Badge(_limit(*rate)) for rate in _rates(daemons[name]).items()),
        },
        title="Background services",
        empty="The process of the background services does not answer.",
        key=lambda name: {"name": name},
        actions=["/services/pause", "/services/resume", "/services/limit"],
        offers=lambda name, path: (
            path != ("/services/pause" if daemons[name]["statistics"]["paused"] else "/services/resume")
        ),
    )
    processes = Table(
        found.processes,
        {
            "Process": lambda one: one["name"],
            "State": lambda one: Badge(state := found.process_state(one), "good" if state == "ready" else "bad"),
            "Restarts": lambda one: one["deaths"],
            "Last error": lambda one: one.get("last_words", "") if one["deaths"] else "",
        },
        title="Processes",
        empty="Ringstead's supervisor is not running, or does not answer.",
        name="process_",
    )
    return Page("Services", [background, processes], subtitle=f"On this machine, {visit.backend.proxy.node}.")


def _state(daemon: Mapping[str, Any]) -> Cell:
    figures = daemon["statistics"]
    if figures["paused"]:
        return Badge("paused", "warn")
    if daemon["failing"]:
        return Badge("failing", "bad"), daemon["last_failure"]
    if figures["backlog"] or figures.get("silent"):
        return Badge("behind" if figures["backlog"] else "waiting", "busy")
    return Badge("running", "good")


def _backlog(figures: Mapping[str, Any]) -> Cell:
    if not figures["backlog"]:
        return "0"
    bodies = BodyCounts.total([figures]).text if "critical" in figures else ""
    return f"{figures['backlog']:,} for {short_duration(figures['oldest_s'])}" + (f": {bodies}" if bodies else "")


def _limit(name: str, value: float) -> str:
    """Write a daemon's limit with what it counts: `200 objects/s`."""
    text, unit = rate_text(name, value), name.removesuffix("_per_s")
    if name.endswith(SHARE_RATE):
        return f"{text} of the time"
    if unit.endswith("bytes"):
        return text + " a device" * unit.startswith("device")
    return text.replace("/s", f" {unit.replace('_', ' ')}/s")


def _rates(daemon: Mapping[str, Any]) -> dict[str, float]:
    return {name: rate["value"] for name, rate in daemon["rates"].items()}


@routes.action("/services/pause", "Pause", ADMIN, bulk=True)
async def pause(visit: Visit) -> Done:
    await order(visit, "daemons", "change", name=visit.exact("name"), paused=True)
    return Done(f"Paused the {visit.exact('name')}")


@routes.action("/services/resume", "Resume", ADMIN, bulk=True)
async def resume(visit: Visit) -> Done:
    await order(visit, "daemons", "change", name=visit.exact("name"), paused=False)
    return Done(f"Resumed the {visit.exact('name')}")


async def _daemon(visit: Visit) -> Any:
    daemon = (await survey(visit)).daemons.get(visit.exact("name"))
    if daemon is None:
        raise Refused(f"No service {visit.exact('name')} answers.", 404)
    return daemon


async def _limit_form(visit: Visit) -> Form:
    fields = [
        Field(
            name,
            name.replace(SHARE_RATE, " share of the time")
            .replace("_per_s", " per second")
            .replace("_", " ")
            .capitalize(),
            value=rate_text(name, rate["value"]).replace(",", "") if rate["kept"] else "",
            help=f"{rate['text']} Empty: {rate_text(name, rate['setting'])}.",
        )
        for name, rate in (await _daemon(visit))["rates"].items()
    ]
    return Form(fields)


@routes.action("/services/limit", "Limit speed", ADMIN, form=_limit_form)
async def limit(visit: Visit) -> Done:
    typed = {name: visit.text(name, "") for name in _rates(await _daemon(visit))}
    rates = {name: parse_named_rate(name, text) if text else None for name, text in typed.items()}
    daemon = await order(visit, "daemons", "change", name=visit.exact("name"), rates=rates)
    return Done(f"Limited the {visit.exact('name')} to {', '.join(rate_text(*one) for one in _rates(daemon).items())}")
