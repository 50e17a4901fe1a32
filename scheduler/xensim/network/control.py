"""The control interface: faults to order. JSON under `/_sim/`, at every host's address, dead ones included.

No part of XenAPI, and without a login: who reaches the simulator may break it. docs/reference/xensim.md lists what there is.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import orjson

from scheduler.xensim.layout import BRANDS
from scheduler.xensim.model import guest
from scheduler.xensim.model.database import Row
from scheduler.xensim.model.faults import BadFault
from scheduler.xensim.model.pool import Account, Pool
from scheduler.xensim.model.roles import ROLES
from scheduler.xensim.network.consoles import screen_of
from scheduler.xensim.network.http import Exchange, Refused
from scheduler.xensim.site import Settles, SimulatedPools

PREFIX: Final = "/_sim"
_SETTINGS: Final = frozenset({"latency", "live_lag_s", "brand"})


async def handle(site: SimulatedPools, server: Settles, exchange: Exchange) -> None:
    """Answer a request below the prefix. Raises Refused."""
    parts = [part for part in exchange.path.removeprefix(PREFIX).split("/") if part]
    wish = await _wish(exchange)
    result = _route(site, exchange.method, parts, wish)
    server.settle()
    await exchange.answer(200, orjson.dumps(result, option=orjson.OPT_APPEND_NEWLINE), "application/json")


async def _wish(exchange: Exchange) -> dict[str, Any]:
    body = await exchange.whole_body()
    if not body:
        return {}
    try:
        wish = orjson.loads(body)
    except orjson.JSONDecodeError as error:
        raise Refused(400, f"not JSON: {error}") from None
    if not isinstance(wish, dict):
        raise Refused(400, "a JSON object is expected")
    return wish


def _route(site: SimulatedPools, method: str, parts: list[str], wish: dict[str, Any]) -> Any:
    match method, parts:
        case "GET", []:
            return describe(site)
        case "GET", ["calls"]:
            return dict(site.calls)
        case "GET", ["faults"]:
            return _faults(site)
        case "POST", ["faults"]:
            return _order(site, wish)
        case "DELETE", ["faults", *rest]:
            return {"removed": sum(pool.faults.cancel(_number(rest)) for pool in site.pools)}
        case "POST", ["hosts", name, "kill" | "hang" | "revive" | "promote" | "renew" as what]:
            return _to_host(site, name, what)
        case "POST", ["events", "lose"]:
            for pool in _pools(site, wish.get("pool")):
                pool.database.forget_changes()
            return {"lost": True}
        case "GET", ["vms", name, "screen"]:
            return _screen(site, name)
        case "POST", ["vms", name, "xenstore"]:
            return _write_xenstore(site, name, wish)
        case "POST", ["users"]:
            return _set_user(site, wish)
        case "POST", ["settings"]:
            return _set(site, wish)
    raise Refused(404, f"nothing at {method} {PREFIX}/{'/'.join(parts)}")


def describe(site: SimulatedPools) -> dict[str, Any]:
    return {
        "pools": [
            {
                "name": pool.name,
                "uuid": pool.row.uuid,
                "latency": pool.latencies.factor,
                "live_lag_s": pool.live_lag_s,
                "brand": pool.master["software_version"].get("product_brand", ""),
                "hosts": [
                    {
                        "name": host["name_label"],
                        "uuid": host.uuid,
                        "address": host["address"],
                        "url": pool.url(host),
                        "master": host is pool.master,
                        "state": "dead" if host.ref in pool.dead else "hung" if host.ref in site.hung else "up",
                        "live": pool.is_live(host),
                    }
                    for host in pool.database.rows("host")
                ],
            }
            for pool in site.pools
        ]
    }


def _screen(site: SimulatedPools, name: str) -> dict[str, Any]:
    """What a running VM shows, and what was typed at its console."""
    pool, vm = _running_vm(site, name)
    screen = screen_of(pool, vm)
    return {"vm": vm.uuid, "lines": screen.lines, "typed": screen.typed}


def _write_xenstore(site: SimulatedPools, name: str, wish: dict[str, Any]) -> dict[str, bool]:
    path, value = wish.get("path"), wish.get("value")
    if not isinstance(path, str) or not isinstance(value, str):
        raise Refused(400, '"path" and "value" are needed, as text')
    return {"written": guest.write_xenstore(*_running_vm(site, name), path, value)}


def _running_vm(site: SimulatedPools, name: str) -> tuple[Pool, Row]:
    for pool in site.pools:
        for vm in pool.database.rows("VM"):
            if name in (vm.uuid, vm["name_label"], vm.ref) and vm["power_state"] == "Running":
                return pool, vm
    raise Refused(404, f"no running VM has the UUID or name {name!r}")


def _faults(site: SimulatedPools) -> list[dict[str, Any]]:
    return [{"pool": pool.name, **rule.as_dict()} for pool in site.pools for rule in pool.faults.rules]


def _pools(site: SimulatedPools, name: Any) -> list[Pool]:
    if name is None:
        return list(site.pools)
    found = [pool for pool in site.pools if name in (pool.name, pool.row.uuid)]
    if not found:
        raise Refused(404, f"no pool is called {name!r}; there are {', '.join(pool.name for pool in site.pools)}")
    return found


def _order(site: SimulatedPools, wish: dict[str, Any]) -> Any:
    pools = _pools(site, wish.pop("pool", None))
    try:
        return [{"pool": pool.name, **pool.faults.order(wish).as_dict()} for pool in pools]
    except BadFault as error:
        raise Refused(400, str(error)) from None


def _number(rest: list[str]) -> int | None:
    if not rest:
        return None
    if len(rest) > 1 or not rest[0].isdecimal():
        raise Refused(404, "faults have numbers")
    return int(rest[0])


def _to_host(site: SimulatedPools, name: str, what: str) -> Any:
    found = site.find_host(name)
    if found is None:
        raise Refused(404, f"no host has the UUID, name or address {name!r}")
    pool, host = found
    acts: dict[str, Callable[[], None]] = {
        "kill": lambda: site.kill(pool, host),
        "hang": lambda: site.hang(host),
        "revive": lambda: site.revive(pool, host),
        "promote": lambda: pool.promote(host),
        "renew": lambda: pool.renew_certificate(host),
    }
    acts[what]()
    return {"host": host["name_label"], "done": what}


def _set_user(site: SimulatedPools, wish: dict[str, Any]) -> Any:
    """Add a user with a role, or change one; without a role, change the superuser's password."""
    name, password, role = wish.get("name"), wish.get("password"), wish.get("role")
    if not isinstance(name, str) or not isinstance(password, str):
        raise Refused(400, '"name" and "password" are needed, as text')
    for pool in _pools(site, wish.get("pool")):
        if name == pool.account.user and role is None:
            pool.account = Account(name, password)
        elif name != pool.account.user and role in ROLES:
            pool.users[name] = Account(name, password, role)
        else:
            raise Refused(400, f'"role" is one of {", ".join(ROLES)}; only {pool.account.user} has none')
    return {"user": name, "role": role}


def _set(site: SimulatedPools, wish: dict[str, Any]) -> Any:
    pools = _pools(site, wish.pop("pool", None))
    if unknown := set(wish) - _SETTINGS:
        raise Refused(400, f"unknown settings {sorted(unknown)}; there are {sorted(_SETTINGS)}")
    brand = wish.pop("brand", None)
    if brand is not None and brand not in BRANDS:
        raise Refused(400, f'"brand" is one of {sorted(BRANDS)}')
    for name, value in wish.items():
        if not isinstance(value, int | float) or isinstance(value, bool) or value < 0:
            raise Refused(400, f'"{name}" is a number, 0 or more')
    for pool in pools:
        if "latency" in wish:
            pool.latencies = pool.latencies.scaled(float(wish["latency"]))
        if "live_lag_s" in wish:
            pool.live_lag_s = float(wish["live_lag_s"])
        for host in pool.database.rows("host") if brand is not None else ():
            pool.database.set(host, software_version=dict(BRANDS[brand]))
    return describe(site)
