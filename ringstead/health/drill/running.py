"""Runs a drill from a node outside the zone: checks, the cut, probes, and the wait for recovery.

Objects are probed through the store's client, as a proxy uses it, so the drill needs no user and touches no project.
Servers, routers and disks are seen through the controller, so nothing is known of them while none is active.

Invariant: the cut ends at once when a second failure shows.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import trio

from proxy.monitoring.health.verdict import Level
from proxy.store.model import PutObjectRequest, StoreError
from proxy.store.names import RESERVED_ACCOUNT
from proxy.store.store import ObjectStore
from proxy.store.streams import BytesBody
from ringstead.errors import ClusterDown, RingsteadError, UsageError
from ringstead.health.drill.report import Rehearsal, Requests, Workload
from ringstead.health.loss import may_stop
from ringstead.health.survey import survey_cluster
from ringstead.node.drill import Drill, open_drill
from ringstead.node.maintenance import Permission
from ringstead.node.record import Member
from ringstead.node.registry import Registry
from ringstead.processes.control_client import active_controller_path, ask
from ringstead.settings.config import ProxyConfig

CONTAINER: Final = b"\x00drill"
OBJECT_COUNT: Final = 16
PROBE_S: Final = 1.0
REQUEST_S_MAX: Final = 15.0
"""Also how long objects may be unavailable before the cut is ended."""
STALLED_PROBES_MAX: Final = 10
"""In a row, with a disk that has no majority."""
RECOVERY_S_MAX: Final = 600.0
RECOVERY_POLL_S: Final = 3.0
_PAST_EVENTS: Final = ("failover", "backup-failed", "database-test")


class ZoneDrill:
    """Methods raise RingsteadError and StoreError."""

    def __init__(self, settings: ProxyConfig, store: ObjectStore, zone: tuple[int, int]) -> None:
        self._settings = settings
        self._store = store
        self._zone = zone
        self._seen = Rehearsal()
        self._began_s = 0.0
        self._stalled_count = 0
        self._cut_off: Collection[str] = ()

    async def check(self, duration_s: int) -> Permission:
        """Whether the drill is safe, and what it would do."""
        members, inside = await self._members()
        async with open_drill(members, inside, self._settings.cluster_key_file):
            return await self._check(inside, duration_s)

    async def run(self, duration_s: int, progress: Callable[[str], None]) -> Rehearsal:
        """Check again, since the operator may have taken long to agree, and do it."""
        members, inside = await self._members()
        seen, names = self._seen, [member.name for member in inside]
        async with trio.open_nursery() as probes:
            async with open_drill(members, inside, self._settings.cluster_key_file) as drill:
                if not (permission := await self._check(inside, duration_s)).may_stop:
                    raise RingsteadError(f"nothing was cut off: {permission.reason}")
                clients = await self._prepare()
                await drill.cut(duration_s)
                self._began_s = trio.current_time()
                self._cut_off = names
                for each in (*seen.servers.values(), *seen.routers.values()):
                    each.see(each.first_host, 0.0, names)
                for title, request in clients.items():
                    probes.start_soon(self._repeat, seen.clients.setdefault(title, Requests()), request)
                with trio.move_on_after(duration_s):
                    await self._watch(drill, progress)
            seen.cut_s = self._now_s()
            self._cut_off = ()
            with trio.move_on_after(RECOVERY_S_MAX):
                await self._await_recovery(names, progress)
            probes.cancel_scope.cancel()
        for number in range(OBJECT_COUNT):
            with suppress(StoreError):  # the next drill overwrites what stays
                await self._store.delete_object(RESERVED_ACCOUNT, CONTAINER, b"%d" % number)
        return seen

    async def _members(self) -> tuple[Sequence[Member], list[Member]]:
        members = (await Registry(self._store).read_confirmed()).members
        inside = [each for each in members if (each.place.region, each.place.zone) == self._zone]
        if not inside:
            zones = ", ".join(sorted({each.place.zone_name for each in members}))
            raise UsageError(f"no node is in that zone; the nodes are in {zones}")
        if len(inside) == len(members):
            raise UsageError("all nodes are in that zone; a drill needs nodes in three zones")
        if any(each.place.address == self._settings.node for each in inside):
            other = next(each for each in members if each not in inside)
            raise UsageError(f"this node is in that zone, and could measure nothing; run the drill on {other}")
        return members, inside

    async def _check(self, inside: Sequence[Member], duration_s: int) -> Permission:
        if problem := await self._problem():
            return Permission(False, problem)
        names, hosts = [member.name for member in inside], await Registry(self._store).read_hosts()
        for name in (member.name for member in inside if member.number in hosts.ports):
            host = (await self._ask("ShowHostFencing", name=name))["answer"]
            if host["bmc"] and 0 < host["bmc"]["fence_after_s"] <= duration_s:
                remedy = f"use a shorter --for, or `ringstead host set {name} --fence-after`"
                return Permission(False, f"automatic fencing would cut the power of {name}; {remedy}")
            if host.get("next_failure_disables"):
                remedy = f"wait an hour, or reset the count with `ringstead host enable {name}`"
                return Permission(False, f"one more failure would disable host {name}; {remedy}")
        return await may_stop(self._settings, self._store, names, power_off=True, allow_restarts=True)

    async def _problem(self) -> str:
        findings = (await survey_cluster(self._settings, self._store)).findings
        return next((str(one) for one in findings if one.level > Level.WELL and one.kind not in _PAST_EVENTS), "")

    async def _prepare(self) -> dict[str, Callable[[], Awaitable[bool]]]:
        """Note what runs now; -> the probes."""
        await self._store.create_container(RESERVED_ACCOUNT, CONTAINER, {})
        hosts = await Registry(self._store).read_hosts()
        clients: dict[str, Callable[[], Awaitable[bool]]] = {"objects": self._probe_objects}
        if hosts.address:
            clients["cluster address"] = partial(self._probe_address, hosts.address)
        if hosts.ports:
            clients["controller"] = self._probe_cloud
            for known, now in zip((self._seen.servers, self._seen.routers), await self._running(), strict=True):
                known.update({key: Workload(name, host) for key, (name, host) in now.items() if host})
        return clients

    async def _watch(self, drill: Drill, progress: Callable[[str], None]) -> None:
        """Returns at a second failure."""
        seen = self._seen
        while self._now_s() - seen.clients["objects"].answered_s < REQUEST_S_MAX:
            down = sum(each.back_s is None for each in seen.servers.values())
            progress(f"the zone is cut off{f'; servers down: {down:,}' if seen.servers else ''}")
            if self._stalled_count >= STALLED_PROBES_MAX:
                seen.ended_early = "disks on the ring have lost their majority"
                return
            await drill.send_heartbeat()
            with trio.move_on_after(PROBE_S):
                seen.ended_early = f"{await drill.lost_node()} has left the drill"
                return
        seen.ended_early = "objects could not be written"

    async def _await_recovery(self, names: Sequence[str], progress: Callable[[str], None]) -> None:
        """The zone has caught up once its services could stop again."""
        seen = self._seen
        while True:
            progress("the zone is back; waiting until it has caught up")
            await trio.sleep(RECOVERY_POLL_S)
            if not (problem := await self._problem()):
                permission = await may_stop(self._settings, self._store, names)
                problem = "" if permission.may_stop else permission.reason
            seen.left_over = problem
            if not problem:
                seen.recovered_s = self._now_s()
                await trio.sleep(2 * PROBE_S)  # the probes see it too
                return

    def _now_s(self) -> float:
        return trio.current_time() - self._began_s

    async def _repeat(self, requests: Requests, request: Callable[[], Awaitable[bool]]) -> None:
        while True:
            began_s, ok = self._now_s(), False
            with suppress(StoreError, ClusterDown, OSError), trio.move_on_after(REQUEST_S_MAX):
                ok = await request()
            requests.add(began_s, self._now_s(), ok=ok)
            await trio.sleep(PROBE_S)

    async def _probe_objects(self) -> bool:
        name, data = b"%d" % (self._seen.clients["objects"].count % OBJECT_COUNT), os.urandom(4096)
        await self._store.put_object(RESERVED_ACCOUNT, CONTAINER, name, BytesBody(data), PutObjectRequest(exempt=True))
        return bytes((await self._store.read_object(RESERVED_ACCOUNT, CONTAINER, name))[1]) == data

    async def _probe_address(self, address: str) -> bool:
        with trio.move_on_after(PROBE_S):
            await (await trio.open_tcp_stream(address, self._settings.port)).aclose()
            return True
        return False

    async def _probe_cloud(self) -> bool:
        seen = self._seen
        for known, now in zip((seen.servers, seen.routers), await self._running(), strict=True):
            for key in known.keys() - now.keys():  # its user has deleted it
                del known[key]
            for key, workload in known.items():
                workload.see(now[key][1], self._now_s(), self._cut_off)
        disks = ((await self._ask("ShowRingHealth"))["answer"] or {}).get("disks", {})
        is_stalled = disks.get("stalled") or disks.get("unknown")  # without a majority, no host can list them
        self._stalled_count = self._stalled_count + 1 if is_stalled else 0
        for state, count in disks.items():
            seen.disks[state] = max(count, seen.disks.get(state, 0))
        return True

    async def _running(self) -> list[dict[str, tuple[str, str]]]:
        """The names and hosts of servers and of routers, by id. One that does not run has no host."""
        servers, routers = (await self._ask("ListServers"))["servers"], (await self._ask("ListRouters"))["routers"]
        return [
            {each["id"]: (each["name"], each["host"] if _runs(each) else "") for each in servers},
            {each["id"]: (each["name"], each.get("host", "")) for each in routers},
        ]

    async def _ask(self, request: str, **fields: Any) -> dict[str, Any]:
        path = active_controller_path(self._settings.socket_dir)
        call = partial(ask, path, "request", REQUEST_S_MAX, type=request, fields=fields)
        answer = await trio.to_thread.run_sync(call, abandon_on_cancel=True)
        if "error" in answer:
            raise ClusterDown(answer["error"])
        return answer


def _runs(server: dict[str, Any]) -> bool:
    is_failing_over = (server["task"] or {}).get("kind") == "failover"
    return server["state"] == "active" and not (server["silence"] or "stall" in server or is_failing_over)
