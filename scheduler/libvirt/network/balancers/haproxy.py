"""HAProxy's configuration for a load balancer, and the meaning of its statistics. Pure.

Frontends, backends and servers are named by their ids. HAProxy also checks the members of UDP pools, where it can.
"""

from __future__ import annotations

import csv
import hashlib
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final

from scheduler.drivers.fabric import BalancerStatus
from scheduler.drivers.network_plan import Balancer, HealthCheck, Listener, Member, Pool

CONFIG_FILE: Final = "haproxy.cfg"
STATS_SOCKET: Final = "stats"
"""An abstract name, so only processes in the namespace reach it."""
CONNECTIONS_MAX: Final = 20_000
"""The connections for one load balancer. Further clients wait."""
OLD_WORKERS_MAX: Final = 20
"""An open connection survives this many changes of its load balancer."""
OWN_CHECKS: Final = ("PING", "UDP-CONNECT")
"""HAProxy could do these only by starting programs."""
_NOBODY: Final = 65534
_HTTP: Final = ("HTTP", "TERMINATED_HTTPS")
_BALANCE: Final = {
    "ROUND_ROBIN": "roundrobin",
    "LEAST_CONNECTIONS": "leastconn",
    "SOURCE_IP": "source",
    "SOURCE_IP_PORT": "hash src_port",
}
_COUNTERS: Final = {
    "active_connections": "scur",
    "bytes_in": "bin",
    "bytes_out": "bout",
    "request_errors": "ereq",
    "requests": "req_tot",
    "total_connections": "stot",
}
_REASONS: Final = {
    "L4TOUT": "connection timed out",
    "L4CON": "connection failed",
    "L6TOUT": "TLS handshake timed out",
    "L6RSP": "TLS handshake failed",
    "L7TOUT": "HTTP response timed out",
    "L7RSP": "no valid HTTP response",
    "SOCKERR": "socket error",
    **dict.fromkeys(("L4OK", "L6OK", "L7OK"), "recovering"),
}
"""By the column `check_status` (HAProxy's management guide, 9.1)."""
_CONNECTION_ERRORS: Final = ("connection refused", "connection reset", "no route to host", "network is unreachable")


def address_of(balancer: Balancer) -> str:
    return balancer.interface.addresses[0].partition("/")[0]


def files(balancer: Balancer, down: Collection[str], folder: Path, jail: Path) -> tuple[dict[str, str], str]:
    """The files for `folder` by name, and the description that HAProxy reports once it uses them.

    There are none if it has no work. `down` are the members that have failed one of the OWN_CHECKS.
    """
    listeners = [each for each in balancer.listeners if each.protocol != "UDP"]
    pools = [pool for pool in balancer.pools if pool.protocol != "UDP" or _is_checked(pool)]
    if not listeners and not pools:
        return {}, ""
    found = {_pem(each, index): text for each in listeners for index, text in enumerate(each.certificates)}
    for each in (each for each in listeners if each.certificates):  # a line of the configuration has at most 64 words
        found[_pem_list(each)] = "".join(f"{folder / _pem(each, index)}\n" for index in range(len(each.certificates)))
    lines = ["defaults", "  option redispatch", "  retries 3", "peers local", "  peer local abns@peers"]
    for listener in listeners:
        lines += _section(f"frontend {listener.id}", _frontend(balancer, listener, pools, folder))
    for pool in pools:
        users = [each for each in listeners if each.pool_id == pool.id]
        lines += _section(f"backend {pool.id}", _backend(pool, users, down))
    description = hashlib.sha256(repr((lines, found)).encode()).hexdigest()
    return {**found, CONFIG_FILE: "\n".join([*_section("global", _global(description, jail)), *lines, ""])}, description


def _section(head: str, lines: Iterator[str]) -> list[str]:
    return [head, *(f"  {line}" for line in lines)]


def _pem(listener: Listener, index: int) -> str:
    return f"{listener.id}-{index}.pem"


def _pem_list(listener: Listener) -> str:
    return f"{listener.id}.list"


def _is_checked(pool: Pool) -> bool:
    return pool.check is not None and pool.check.kind not in OWN_CHECKS


def _global(description: str, jail: Path) -> Iterator[str]:
    yield f"description {description}"
    yield from (f"uid {_NOBODY}", f"gid {_NOBODY}", f"chroot {jail}")
    yield from (f"maxconn {CONNECTIONS_MAX}", "no strict-limits", "nbthread 1")
    yield f"stats socket abns@{STATS_SOCKET} level user"
    yield f"mworker-max-reloads {OLD_WORKERS_MAX}"
    yield "localpeer local"  # the old worker hands its table of sessions to the new one
    yield "max-spread-checks 100ms"  # a new worker takes each member for up until it has checked it
    yield "ssl-default-bind-options ssl-min-ver TLSv1.2"


def _frontend(balancer: Balancer, listener: Listener, pools: Collection[Pool], folder: Path) -> Iterator[str]:
    is_tls = listener.protocol == "TERMINATED_HTTPS"
    tls = f" ssl crt-list {folder / _pem_list(listener)} alpn h2,http/1.1"
    yield f"bind {address_of(balancer)}:{listener.port}" + tls * is_tls
    yield f"mode {'http' if listener.protocol in _HTTP else 'tcp'}"
    if listener.client_timeout_ms:
        yield f"timeout client {listener.client_timeout_ms}"
    if listener.connections_max:
        yield f"maxconn {min(listener.connections_max, CONNECTIONS_MAX)}"
    values = {
        "X-Forwarded-For": "%[src]",
        "X-Forwarded-Port": "%[dst_port]",
        "X-Forwarded-Proto": "https" if is_tls else "http",
    }
    for header in listener.headers if listener.protocol in _HTTP else ():
        yield f"http-request {'add' if header == 'X-Forwarded-For' else 'set'}-header {header} {values[header]}"
    if any(pool.id == listener.pool_id and pool.protocol != "UDP" for pool in pools):
        yield f"default_backend {listener.pool_id}"


def _backend(pool: Pool, listeners: Collection[Listener], down: Collection[str]) -> Iterator[str]:
    is_http = pool.protocol == "HTTP" or any(each.protocol in _HTTP for each in listeners)
    yield f"mode {'http' if is_http else 'tcp'}"
    yield from (f"balance {_BALANCE[pool.algorithm]}", "hash-type consistent", "option allbackups")
    for name, timeouts_ms in (
        ("connect", [each.connect_timeout_ms for each in listeners]),
        ("server", [each.member_timeout_ms for each in listeners]),
    ):
        if all(timeouts_ms):
            yield f"timeout {name} {max(timeouts_ms, default=5000)}"
    if pool.persistence == "SOURCE_IP":
        yield from ("stick-table type ipv6 size 10k peers local", "stick on src")
    elif pool.persistence == "HTTP_COOKIE" and is_http:
        yield "cookie SRV insert indirect nocache"
    elif pool.persistence == "APP_COOKIE" and is_http and pool.cookie:
        yield "stick-table type string len 64 size 10k peers local"
        yield from (f"stick store-response res.cook({pool.cookie})", f"stick match req.cook({pool.cookie})")
    if pool.check is not None and _is_checked(pool):
        yield from _check(pool.check)
    for member in pool.members:
        yield " ".join(_server(pool, member, is_http=is_http, is_down=member.id in down))


def _check(check: HealthCheck) -> Iterator[str]:
    yield f"timeout check {check.timeout_s}s"
    if check.kind in ("HTTP", "HTTPS"):
        version = f" ver HTTP/1.1 hdr Host {check.host}" if check.host else ""
        yield from ("option httpchk", f"http-check send meth {check.method} uri {check.path or '/'}{version}")
        yield f"http-check expect status {check.codes or 200}"


def _server(pool: Pool, member: Member, *, is_http: bool, is_down: bool) -> Iterator[str]:
    yield f"server {member.id} {member.address}:{member.port} weight {member.weight}"
    options = {
        "backup": member.backup,
        "disabled": is_down,
        "send-proxy": pool.protocol == "PROXY",
        "send-proxy-v2": pool.protocol == "PROXYV2",
        f"cookie {member.id}": pool.persistence == "HTTP_COOKIE" and is_http,
    }
    yield from (option for option, is_wanted in options.items() if is_wanted)
    if (check := pool.check) is not None and _is_checked(pool):
        yield f"check inter {check.delay_s}s rise {check.rise} fall {check.fall}"
        if member.monitor_address or member.monitor_port:
            port = member.monitor_port or member.port
            yield f"addr {member.monitor_address or member.address}:{port} port {port}"  # the last colon ends an address
        if check.kind in ("HTTPS", "TLS-HELLO"):  # the PROXY header would be left out without the last option
            is_proxied = pool.protocol.startswith("PROXY") and not (member.monitor_address or member.monitor_port)
            yield "check-ssl verify none check-send-proxy" if is_proxied else "check-ssl verify none"


def parse_statistics(text: str) -> BalancerStatus:
    """Parse the output of HAProxy's `show stat`. Members that it has not checked yet, or does not check, are left out."""
    members, listeners, reasons = {}, {}, {}
    for row in csv.DictReader(text.removeprefix("# ").split("\n")):  # a row has a member's own status line
        if row["svname"] == "FRONTEND":
            listeners[row["pxname"]] = {name: int(row[column] or 0) for name, column in _COUNTERS.items()}
        elif row["check_status"].removeprefix("* ") not in ("", "INI", "UNK"):
            members[row["svname"]] = row["status"].startswith(("UP", "DRAIN", "NOLB"))
            if not members[row["svname"]]:
                reasons[row["svname"]] = _reason(row)
    return BalancerStatus(members, listeners, reasons)


def _reason(row: Mapping[str, str]) -> str:
    """Why a member is down. None of the member's own text is passed on, because it would reach terminals."""
    status = row["check_status"].removeprefix("* ")
    if status == "L7STS":
        return f"HTTP status {row['check_code']}"
    errors = (each for each in _CONNECTION_ERRORS if each in row["last_chk"].lower())
    return next(errors, _REASONS.get(status, "check failed"))
