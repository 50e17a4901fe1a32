"""Sends the network plan to every host.

Problem: several controllers send, any of them can stall between reading the records and sending, and hosts go silent,
reboot and lose their disks. A change of one rule must still be quick in a large cloud.

Idea: `WantedPlan` holds the latest plan. A task for each host remembers what that host has accepted, and sends the
difference. A host accepts a change only from a caller that knows its serial. If the serial is not the remembered one,
someone else has sent: the task reads the records again, and sends the whole plan unless the host has it already.

Invariants:
- What is sent on top of a serial was read after that serial was learnt, or after all changes since were this process's own.
  So old records never overwrite newer ones.
- A request sends to each host even if nothing differs. The new serial voids what a stalled caller still holds.
- No host's task waits for another host, or for a router or load balancer. Only the requests that name those do. The
  exceptions are short waits: for its turn to get the whole plan, and for a relay: see `recipients.py`.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import replace
from typing import Final

import structlog
import trio

from ringstead_common.waiting import Backoff
from scheduler.drivers.fabric import BalancerStatus, Deliver, Fabric, FabricStatus, PlanSource, Repeat
from scheduler.drivers.hypervisor import HypervisorError, NetworkFacts, PowerState, TryAgain, Unreachable
from scheduler.drivers.network_plan import NetworkPlan, Peer, difference
from scheduler.libvirt.calls.networks import SWITCHED, ApplyPlan, ExchangeSignals, NetworkStatus
from scheduler.libvirt.controller.carriers import is_switched, largest_mtu, peer_of, stale_macs, why_not_carried
from scheduler.libvirt.controller.hosts import Hosts, Link
from scheduler.libvirt.controller.recipients import RELAYED_MIN, Recipient, in_step, send_through_relay
from scheduler.libvirt.controller.wanted_plan import WantedPlan
from scheduler.libvirt.model import Vm
from scheduler.libvirt.view import View, network_uuid

GRACE_S: Final = 2.0
"""How long a call to a host may hold up a request that does not concern that host."""
STATUS_S_MAX: Final = 10.0
"""Like `GRACE_S`, for placement, which otherwise takes the host for unfit."""
CALL_S_MAX: Final = 120.0
QUIET_POLL_S: Final = 20.0
"""Between two reads of a host's status while there is no router, load balancer or problem to follow."""
PENDING_POLL_S: Final = 0.05
PENDING_POLL_S_MAX: Final = 0.5
"""The first and the longest pause between two reads of a host's status, for a request whose change is pending there."""
BUSY_SHARE_MAX: Final = 0.05
"""The periodic comparison's share of time. A large cloud is compared less often, and leaves the database to requests."""
SIGNALS_PAUSE_S: Final = 0.5
"""The pause between two exchanges of signals. It limits a server to 2 signals a second, and a host to 32."""
MISMATCHES_MAX: Final = 5
CALLS_KEPT: Final = 3
WHOLE_PLANS_MAX: Final = 6
WHOLE_PLAN_TURN_S: Final = 5.0
"""A call that takes longer goes on, but no longer keeps another host waiting."""

log = structlog.get_logger("scheduler.networks")


class HostFabric(Fabric):
    """See `Fabric` for each verb."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._wanted = WantedPlan()
        self._recipients: dict[str, Recipient] = {}
        self._running: tuple[PlanSource, trio.Nursery, float] | None = None
        self._peers: tuple[View | None, tuple[Peer, ...]] = None, ()
        self._calls: deque[tuple[NetworkPlan | None, NetworkPlan, ApplyPlan]] = deque(maxlen=CALLS_KEPT)
        self._whole_plan_turns: dict[str, float] = {}
        """By host: when its turn began."""
        self._demanded_at = 0
        self._attempt_ended = trio.Event()
        self._renumbered = trio.Event()
        self._relayed: Collection[str] = ()
        """The hosts that a relay is sending to."""

    @property
    def network(self) -> NetworkFacts:
        return NetworkFacts(network_uuid(SWITCHED), SWITCHED, SWITCHED, frozenset(each.id for each in self._members()))

    def _members(self) -> tuple[Peer, ...]:
        view = self._hosts.view
        if self._peers[0] is not view:
            links = (link for link in self._hosts.links.values() if link.report and not link.has_left)
            peers = filter(None, (self._peer(link, view) for link in links))
            self._peers = view, tuple(sorted(peers, key=lambda peer: peer.id))
        return self._peers[1]

    def _peer(self, link: Link, view: View) -> Peer | None:
        assert link.report is not None
        if (peer := peer_of(link.report)) is None or not (link.problem or link.missed or link.dead or link.fenced_boot):
            return peer
        stale = stale_macs(link.report, view) if link.problem or link.missed else ()
        return replace(peer, fenced=link.dead, fenced_boot=link.fenced_boot, stale_macs=stale)

    # -------------------------------------------------------------------------------------------------------- requests

    async def apply(self, owner_ids: Collection[str] = (), *, group_id: str = "") -> None:
        if not self._follow_members():
            return
        if group_id:
            owner_ids = {*owner_ids, *self._wanted.owners_in(group_id)}
        needed = self._hosts_of(owner_ids)
        demanded_at = await self._demand(group_id)
        for each in list(self._recipients.values()):
            await self._await_attempt(each, demanded_at, math.inf if each.uuid in needed else GRACE_S)
        for each in list(self._recipients.values()):
            if each.is_pending(owner_ids):
                with trio.move_on_after(math.inf if each.uuid in needed else GRACE_S):
                    await self._await_pending(each, demanded_at, owner_ids)
        for each in self._recipients.values():
            if each.uuid in needed and not self._hosts.view.is_dead(each.uuid):
                self._require_done(each, demanded_at)
                self._require_finished(each, owner_ids)
                self._require_no_problem(each, owner_ids)

    async def fetch_signals(self, deliver: Deliver, for_s: float) -> None:
        async with trio.open_nursery() as nursery:
            for each in self._members():
                nursery.start_soon(self._fetch_signals_of, each.id, deliver, for_s)

    async def _fetch_signals_of(self, host: str, deliver: Deliver, for_s: float) -> None:
        """Pass the signals of one host's guests to `deliver`, and its answers back, for `for_s`.

        It takes that long also if the host is silent or of a release without signals. The next call tries that host again.
        `scheduler.libvirt.network.signals` is the other end.
        """
        with trio.move_on_after(for_s):
            with suppress(HypervisorError):
                while True:
                    signals = await self._hosts.call(host, ExchangeSignals(wait_s=for_s))
                    answers = {each.id: await deliver(each) for each in signals}
                    await self._hosts.call(host, ExchangeSignals(answers))
                    await trio.sleep(SIGNALS_PAUSE_S)
            await trio.sleep_forever()

    def _hosts_of(self, owner_ids: Collection[str]) -> set[str]:
        """Return the hosts that run these servers, routers and load balancers.

        A halted server on a live host counts, since it may be starting. So does the target of a migration.
        """
        view, active = self._hosts.view, self.status().active
        found = {active[each] for each in owner_ids if each in active}
        for guest in (view.vms[each] for each in owner_ids if each in view.vms and is_switched(view.vms[each].vm)):
            if guest.report.power is not PowerState.HALTED or view.is_live(guest.host):
                found |= {guest.host, guest.vm.move.target} if guest.vm.move else {guest.host}
        return found

    async def confirm(self, host: str) -> None:
        """Return when this host has the current plan, so that it can plug ports in. Raises Unreachable, TryAgain."""
        if self._follow_members() and (recipient := self._recipients.get(host)):
            demanded_at = await self._demand()
            recipient.wake.set()  # a relay would make it wait for the others
            await self._await_attempt(recipient, demanded_at, math.inf)
            self._require_done(recipient, demanded_at)

    async def confirm_for(self, vm: Vm, host: str) -> None:
        """Call `confirm` for the host, if a NIC of this VM is on a network of the plan."""
        if is_switched(vm):
            await self.confirm(host)

    async def _demand(self, group_id: str = "") -> int:
        """Read the records and have every host called. Returns the moment after which attempts count."""
        if group_id and self._running and self._wanted.read_at:
            await self._wanted.read_group(self._running[0], group_id)
        else:
            await self._read(self._wanted.moment())
        self._renumber()
        self._demanded_at = self._wanted.moment()
        return self._demanded_at

    async def _await_attempt(self, recipient: Recipient, since: int, patience_s: float) -> None:
        began_s = trio.current_time()
        while recipient.tried_at < since and not recipient.scope.cancel_called:
            with trio.move_on_at(min(began_s, recipient.calling_since_s) + patience_s) as waiting:
                await self._attempt_ended.wait()
            if waiting.cancelled_caught:
                return

    async def _await_pending(self, recipient: Recipient, since: int, owner_ids: Collection[str]) -> None:
        """Wait until a host that has got the plan has finished these routers and load balancers, or stops answering."""
        backoff = Backoff(PENDING_POLL_S, PENDING_POLL_S_MAX)
        while recipient.done_at >= since and recipient.is_pending(owner_ids) and not recipient.problem:
            await trio.sleep(backoff.next_s())
            if recipient.scope.cancel_called:
                return
            asked_at = self._wanted.moment()
            recipient.wake.set()
            await self._await_attempt(recipient, asked_at, math.inf)

    def _require_finished(self, recipient: Recipient, owner_ids: Collection[str]) -> None:
        if recipient.problem and recipient.is_pending(owner_ids):
            raise Unreachable(recipient.problem)

    def _require_done(self, recipient: Recipient, since: int) -> None:
        if recipient.done_at < since:
            raise Unreachable(recipient.problem or f"host {self._name(recipient.uuid)} has left the cluster")

    def _require_no_problem(self, recipient: Recipient, owner_ids: Collection[str]) -> None:
        networks = self._wanted.plan.networks
        for key, problem in recipient.status.problems.items() if recipient.status else ():
            if key in owner_ids or (
                key in networks and any(port.owner_id in owner_ids for port in networks[key].ports)
            ):
                raise Unreachable(f"host {self._name(recipient.uuid)}: {problem}")

    # --------------------------------------------------------------------------------------------------------- sending

    async def run(self, source: PlanSource, every_s: float, repeat: Repeat) -> None:
        try:
            async with trio.open_nursery() as nursery:
                self._running = source, nursery, every_s
                nursery.start_soon(self._relay_changes)
                await repeat(lambda: self._compare(every_s), every_s)
        finally:
            self._running = None
            for each in self._recipients.values():
                each.scope.cancel()
            self._recipients = {}
            self._attempt_ended.set()

    async def _compare(self, every_s: float) -> float:
        began_s = trio.current_time()
        if not self._whole_plan_turns:
            self._calls.clear()  # one with the whole plan is large
        if self._follow_members():
            await self._read(self._wanted.moment())
        return max(every_s, min(trio.current_time() - began_s, 1.0) / BUSY_SHARE_MAX)

    def _follow_members(self) -> bool:
        """Have a task for each host with a network agent. False if there is none, or nobody gives this driver a plan."""
        if self._running is None:
            return False
        _, nursery, every_s = self._running
        members = {each.id for each in self._members()}
        for uuid in self._recipients.keys() - members:
            self._recipients.pop(uuid).scope.cancel()
        for uuid in sorted(members - self._recipients.keys()):
            self._recipients[uuid] = Recipient(uuid)
            nursery.start_soon(self._serve, self._recipients[uuid], every_s)
        return bool(members)

    async def _read(self, since: int) -> None:
        if self._running is None:
            raise TryAgain("the connection to the libvirt hosts is being replaced")
        if any(link.dead and not link.is_death_checked for link in self._hosts.links.values()):
            await self._hosts.check_deaths()  # a running host that loses its vote could keep its routers
        if await self._wanted.read_whole(self._running[0], self._members, since):
            self._renumber()

    def _renumber(self) -> None:
        """All hosts get the new serial: their leases compare serials to tell which of them has the newer plan."""
        known = (each.status.serial for each in self._recipients.values() if each.status)
        self._wanted.serial = max((self._wanted.serial, *known)) + 1
        if len(self._recipients) < RELAYED_MIN:
            self._wake_all_but(())
            return
        self._renumbered.set()
        if self._relayed:
            self._wake_all_but(self._relayed)

    def _wake_all_but(self, hosts: Collection[str]) -> None:
        for each in self._recipients.values():
            if each.uuid not in hosts:
                each.wake.set()

    async def _relay_changes(self) -> None:
        """Send each change of the plan through a relay to the hosts that are in step.

        Runs until cancelled. The tasks of the others send it.
        """
        while True:
            await self._renumbered.wait()
            self._renumbered = trio.Event()
            usable = (link for link in self._hosts.links.values() if not link.problem)
            links = {link.report.host.uuid: link for link in usable if link.report}
            recipients = (each for each in self._recipients.values() if each.uuid in links)
            group = in_step(recipients, self._wanted, trio.current_time())
            self._relayed = {each.uuid for each in group} if len(group) >= RELAYED_MIN else ()
            self._wake_all_but(self._relayed)
            try:
                if self._relayed:
                    await self._relay(group, links)
            except Exception:  # as in `_serve`
                log.exception("relaying the network plan failed unforeseen")
                self._wake_all_but(())
            finally:
                self._relayed = ()

    async def _relay(self, group: Sequence[Recipient], links: Mapping[str, Link]) -> None:
        began_at, plan, first = self._wanted.moment(), self._wanted.plan, group[0]
        assert first.status is not None
        call = self._call_after(first.plan, first.status.serial)
        boots = {key: link.report.boot for key, link in links.items() if link.report}
        for each in group:
            each.sending.acquire_nowait()
            each.offered = call.digest, plan
        try:
            statuses = await send_through_relay(call, group, links)
        finally:
            for each in group:
                each.sending.release()
        now_s = trio.current_time()
        for each in group:
            if status := statuses.get(each.uuid):
                each.status = status
                each.plan = plan
                each.boot = boots[each.uuid]
                each.tried_at = each.done_at = began_at
                each.answered_s = now_s
            else:
                each.wake.set()
        self._announce_attempt()

    async def _serve(self, recipient: Recipient, every_s: float) -> None:
        with recipient.scope:
            while True:
                async with recipient.sending:
                    await self._attempt(recipient)
                with trio.move_on_after(every_s):
                    await recipient.wake.wait()
        self._announce_attempt()

    async def _attempt(self, recipient: Recipient) -> None:
        recipient.wake = trio.Event()
        began_at = self._wanted.moment()
        problem = ""
        try:
            await self._bring_up_to_date(recipient)
            recipient.done_at = began_at
        except HypervisorError as error:
            problem = str(error)
        except Exception as error:  # a defect that one host's answer brings out must not end the controller
            log.exception("sending the network plan failed unforeseen")
            problem = f"host {self._name(recipient.uuid)}: {error!r}"
        if problem and not recipient.problem:
            log.warning("a host lacks the current network plan", reason=problem)
        recipient.tried_at = began_at
        recipient.problem = problem
        self._announce_attempt()

    def _announce_attempt(self) -> None:
        self._attempt_ended.set()
        self._attempt_ended = trio.Event()

    async def _bring_up_to_date(self, recipient: Recipient) -> None:
        wanted, link = self._wanted, self._hosts.link(recipient.uuid)
        if link.problem or link.report is None:
            raise Unreachable(link.problem)
        boot = link.report.boot
        must_send = recipient.done_at < self._demanded_at or recipient.boot != boot
        if recipient.status is None or recipient.problem or (not must_send and self._is_poll_due(recipient)):
            self._learn(recipient, await self._call(recipient, ApplyPlan()))
        for _ in range(MISMATCHES_MAX):
            assert recipient.status is not None
            if wanted.read_at < recipient.learnt_at:
                await self._read(recipient.learnt_at)
            if recipient.plan is None and recipient.status.digest == wanted.digest:
                recipient.plan = wanted.plan
            elif recipient.plan is None and recipient.offered and recipient.status.digest == recipient.offered[0]:
                recipient.plan = recipient.offered[1]
            # A host that has stored the plan before its upgrade has the right digest, but lacks these fields.
            must_send |= recipient.status.has_node_filter is False and wanted.plan.cluster.node_filter is not None
            must_send |= recipient.status.has_store_relay is False and wanted.plan.cluster.store_relay is not None
            if recipient.plan is wanted.plan and recipient.status.serial >= wanted.serial and not must_send:
                return
            if wanted.serial <= recipient.status.serial:
                self._renumber()
            async with self._whole_plan_turn(recipient) if recipient.plan is None else nullcontext():
                plan, call = wanted.plan, self._call_after(recipient.plan, recipient.status.serial)
                offered_before = recipient.offered
                recipient.offered = (call.digest, plan)
                status = await self._call(recipient, call)
            if status.accepted:
                recipient.status = status
                recipient.plan = plan
                recipient.boot = boot
                return
            recipient.status = None
            recipient.offered = offered_before
            self._learn(recipient, status)
        raise TryAgain(f"other controllers keep changing the network plan of host {link.agent.name}")

    @asynccontextmanager
    async def _whole_plan_turn(self, recipient: Recipient) -> AsyncIterator[None]:
        """Wait for a host's turn to get the whole plan, and hold it during the block.

        Few hosts get the whole plan at once. A hundred would share the network, and all run out of time.
        """
        while len(turns := self._whole_plan_turns) >= WHOLE_PLANS_MAX:
            if trio.current_time() >= (deadline_s := min(turns.values()) + WHOLE_PLAN_TURN_S):
                del turns[min(turns, key=turns.__getitem__)]
                break
            with trio.move_on_at(deadline_s):
                await self._attempt_ended.wait()
        self._whole_plan_turns[recipient.uuid] = trio.current_time()
        try:
            yield
        finally:
            self._whole_plan_turns.pop(recipient.uuid, None)

    def _call_after(self, plan: NetworkPlan | None, serial: int) -> ApplyPlan:
        """The call for a host that has this plan, or an unknown one. Most hosts get the same, which is packed once."""
        wanted = self._wanted
        for old, new, call in self._calls:
            if old is plan and new is wanted.plan and (call.base, call.serial) == (serial, wanted.serial):
                return call
        change = difference(plan or NetworkPlan(), wanted.plan)
        call = ApplyPlan(change, serial, wanted.serial, plan is None, digest=wanted.digest)
        self._calls.append((plan, wanted.plan, call))
        return call

    def _is_poll_due(self, recipient: Recipient) -> bool:
        plan, status = self._wanted.plan, recipient.status
        if recipient.plan is not plan:
            return False  # the change is answered with the status
        is_lively = plan.routers or plan.balancers or (status and status.problems)
        return bool(is_lively) or trio.current_time() >= recipient.answered_s + QUIET_POLL_S

    def _learn(self, recipient: Recipient, status: NetworkStatus) -> None:
        known = recipient.status
        if known is None or (known.serial, known.digest) != (status.serial, status.digest):
            recipient.plan = None
            recipient.learnt_at = self._wanted.moment()
        recipient.status = status

    async def _call(self, recipient: Recipient, call: ApplyPlan) -> NetworkStatus:
        recipient.calling_since_s = trio.current_time()
        try:
            with trio.move_on_after(CALL_S_MAX):
                status = await self._hosts.call(recipient.uuid, call)
                recipient.answered_s = trio.current_time()
                return status
        finally:
            recipient.calling_since_s = math.inf
        raise Unreachable(f"host {self._name(recipient.uuid)} needs more than {CALL_S_MAX:.0f} s for its networks")

    # ----------------------------------------------------------------------------------------------------- what is known

    def _name(self, host: str) -> str:
        seen = self._hosts.view.hosts.get(host)
        return host if seen is None else seen.report.host.name

    def status(self) -> FabricStatus:
        problems, view = dict(self._wanted.problems), self._hosts.view
        active: dict[str, str] = {}
        balancers: dict[str, BalancerStatus] = {}
        reporters: dict[str, str] = {}
        # Just after a lease has moved, two statuses can claim it. The later one counts.
        for each in sorted(self._recipients.values(), key=lambda each: each.answered_s):
            if each.problem and not view.is_dead(each.uuid):
                problems[""] = (*problems.get("", ()), each.problem)
            elif each.status is not None and view.is_live(each.uuid):
                for key, problem in each.status.problems.items():
                    host_name = self._name(each.uuid)
                    text = f"host {host_name}: {problem}"
                    problems[key] = (*problems.get(key, ()), text)
                    reporters[text] = host_name
                active |= dict.fromkeys(each.status.active, each.uuid)
                balancers |= each.status.balancers
        known = {uuid: each.status for uuid, each in self._recipients.items() if each.status}
        return FabricStatus(
            {key: tuple(sorted(each)) for key, each in problems.items()},
            active,
            balancers,
            {uuid: each.addresses for uuid, each in known.items()},
            tuple(sorted(self._name(uuid) for uuid, each in known.items() if each.has_node_filter is None)),
            {uuid: self._recipients[uuid].answered_s for uuid in known},
            reporters,
        )

    async def _statuses(self) -> dict[str, NetworkStatus]:
        """The last of each host. A live host that has given none, or failed last time, is asked first."""
        self._follow_members()
        view, asked_at = self._hosts.view, self._wanted.moment()
        unsure = [r for r in self._recipients.values() if view.is_live(r.uuid) and (r.problem or not r.tried_at)]
        for each in unsure:
            each.wake.set()
        for each in unsure:
            await self._await_attempt(each, asked_at, STATUS_S_MAX)
        return {uuid: each.status for uuid, each in self._recipients.items() if each.status}

    async def largest_mtus(self, device: str = "") -> Mapping[str, int]:
        statuses = await self._statuses()
        found = {
            each.id: largest_mtu(each, statuses[each.id], device) for each in self._members() if each.id in statuses
        }
        return {uuid: mtu for uuid, mtu in found.items() if mtu > 0}

    async def cannot_carry(self, *, mtu: int, device: str = "", vlan: bool = False) -> Mapping[str, str]:
        statuses = await self._statuses()
        found = {}
        for uuid, seen in self._hosts.view.hosts.items():
            if (recipient := self._recipients.get(uuid)) and recipient.problem:
                found[uuid] = recipient.problem
            elif reason := why_not_carried(seen.report, statuses.get(uuid), mtu, device, vlan=vlan):
                found[uuid] = f"host {seen.report.host.name} {reason}"
        return found
