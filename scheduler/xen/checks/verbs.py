"""Asks a pool what `findings` needs, and makes what only an exercise needs.

The inspection avoids `XenPool.inventory`, which completes tags that interrupted work has left. Its one call that is no
getter is the probe of XCP-ng's plugin: a malformed rule that every version refuses.

Each part fails alone and has a time limit, so a silent host costs one finding and not the report.
"""

from __future__ import annotations

import http.client
import itertools
import ssl
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Final

import trio
from cryptography import x509

from scheduler.drivers.access import access_verbs
from scheduler.drivers.checks import CONNECTION, Finding, Status
from scheduler.drivers.hypervisor import Hardware, Hypervisor, HypervisorError, NextHost, Refused, Unreachable
from scheduler.records.types import Firmware
from scheduler.xen.api.connection import HostConnection
from scheduler.xen.api.errors import CertificateRefused, NotPermitted, PoolUnreachable
from scheduler.xen.api.settings import PoolSettings
from scheduler.xen.checks import findings, remedies
from scheduler.xen.networking.vlans import create_network
from scheduler.xen.pool.cache import PoolCache
from scheduler.xen.pool.context import Context
from scheduler.xen.pool.facts import NULL, number, refs, text
from scheduler.xen.pool.tags import Record
from scheduler.xen.verbs.hardware import check_hardware
from scheduler.xen.verbs.traffic import Traffic, cookie_prefix

PART_S_MAX: Final = 20.0
"""The timeout of each part: the login with the first read, learning the hosts' certificates, and the rest side by side."""
VLAN_TAGS: Final = range(4000, 1, -1)
"""Switches often reserve the tags above."""
_AREAS: Final = (CONNECTION, "versions", "roles", "certificates", "plugins", "storage", "networks")


class Checks:
    """The `CheckVerbs` of one pool. `connect` makes a driver from settings and a cluster id."""

    blank_template = "Other install media"
    moves_need_tools = True

    def __init__(self, context: Context, traffic: Traffic, connect: Callable[[PoolSettings, str], Hypervisor]) -> None:
        self._context = context
        self._traffic = traffic
        self._connect = connect

    def scratch(self) -> Hypervisor:
        """See `CheckVerbs.scratch`. It trusts the hosts that this connection has learned."""
        session = self._context.session
        pool = self._connect(session.settings, scratch_identity(self._context.cluster))
        if access := access_verbs(pool):
            access.remember(session.trust.known)
        return pool

    def remedy(self, error: Exception) -> str:
        return remedies.remedy(error, self._context.name)

    def without_secrets(self, text: str) -> str:
        text = text.removeprefix(f"pool {self._context.name}: ")
        return remedies.without_secrets(text, self._context.session.settings.password)

    async def inspect(self) -> Sequence[Finding]:
        found = await self._part(CONNECTION, "login", self._log_in)
        if found[0].status is not Status.OK:
            return [*found, Finding(CONNECTION, "all other checks", Status.SKIPPED, "they need a login")]
        with trio.move_on_after(PART_S_MAX):
            await self._context.follower.probe_all()  # asks the master for the other hosts' certificates
        cache = self._context.follower.cache
        parts: list[tuple[str, str, Callable[[], Awaitable[Iterable[Finding]]]]] = [("roles", "user", self._roles)]
        for ref, host in sorted(cache.table("host").items(), key=lambda each: findings.host_name(each[1])):
            parts.append((CONNECTION, findings.host_name(host), partial(self._host, cache, host)))
            parts.append(("plugins", findings.host_name(host), partial(self._plugin, ref, host)))
        parts += [
            ("certificates", "secure boot", self._secure_boot),
            ("storage", "SRs", partial(self._storage, cache)),
        ]
        results: dict[int, list[Finding]] = {}

        async def run(index: int) -> None:
            results[index] = await self._part(*parts[index])

        async with trio.open_nursery() as nursery:
            for index in range(len(parts)):
                nursery.start_soon(run, index)
        found += [*findings.versions(cache), *findings.networks(cache, self._context.name)]
        found += [each for index in sorted(results) for each in results[index]]
        found += findings.metadata_disks(cache)
        return sorted(found, key=lambda each: _AREAS.index(each.area))

    async def _part(self, area: str, subject: str, check: Callable[[], Awaitable[Iterable[Finding]]]) -> list[Finding]:
        try:
            with trio.move_on_after(PART_S_MAX):
                return list(await check())
            raise PoolUnreachable(f"no answer within {PART_S_MAX:g} s")
        except (HypervisorError, ValueError) as error:
            area = "certificates" if isinstance(error, CertificateRefused) else area
            return [Finding(area, subject, Status.FAILURE, self.without_secrets(str(error)), self.remedy(error))]

    async def _log_in(self) -> Iterable[Finding]:
        session = self._context.session
        await self._context.follower.now()
        master = session.whereabouts.first()
        found = [Finding(CONNECTION, "login", Status.OK, f"at the master, {master}")]
        if master.scheme != "https" or not session.settings.verify:
            is_plain = master.scheme != "https"
            seen = f"{'plain HTTP' if is_plain else 'off'}: anybody on the way can read the password"
            remedy = (
                "Add real pools with an https:// address." if is_plain else remedies.PIN.format(pool=self._context.name)
            )
            found.append(Finding("certificates", "verification", Status.WARNING, seen, remedy))
        return found

    async def _roles(self) -> Iterable[Finding]:
        _, session = await self._context.session.login()
        return findings.roles(await self._context.call("session.get_record", session), self._context.name)

    async def _host(self, cache: PoolCache, host: Record) -> Iterable[Finding]:
        session, subject = self._context.session, findings.host_name(host)
        address = session.whereabouts.first().beside(text(host, "address"))
        connection = session.connection(address, time.monotonic() + PART_S_MAX)
        try:
            certificate = await trio.to_thread.run_sync(_greet, connection, abandon_on_cancel=True)
        finally:
            connection.abort()
        found = Finding(CONNECTION, subject, Status.OK, f"answers at {address}")
        if (cache.record("host_metrics", text(host, "metrics")) or {}).get("live") is False:
            remedy = self.remedy(NextHost("", "HOST_NOT_LIVE"))
            found = Finding(CONNECTION, subject, Status.FAILURE, "it answers, but not to its master", remedy)
        elif host.get("enabled") is not True:
            remedy = self.remedy(NextHost("", "HOST_DISABLED"))
            found = Finding(CONNECTION, subject, Status.WARNING, "disabled, so it takes no servers", remedy)
        if not certificate:
            return [found]
        expires = x509.load_der_x509_certificate(certificate).not_valid_after_utc
        return [found, findings.expiry(host, expires, datetime.now(UTC))]

    async def _plugin(self, ref: str, host: Record) -> Iterable[Finding]:
        subject = findings.host_name(host)
        reason = self.without_secrets(await self._traffic.lacks(ref, host))
        if not reason:
            return [Finding("plugins", subject, Status.OK, "can enforce security groups")]
        try:
            await self._traffic.probe(ref)
        except (NotPermitted, NextHost, Unreachable):  # the plugin is not to blame, and other findings have the remedy
            return [Finding("plugins", subject, Status.SKIPPED, reason)]
        return [Finding("plugins", subject, Status.WARNING, f"no security groups: {reason}", remedies.INSTALL_PLUGIN)]

    async def _secure_boot(self) -> Iterable[Finding]:
        try:
            await check_hardware(self._context, Hardware(Firmware.SECURE_BOOT))
        except NotPermitted as error:
            return [Finding("certificates", "secure boot", Status.SKIPPED, f"cannot be asked: {error.code}")]
        except NextHost:
            remedy = "If guests need it, install them: `secureboot-certs install` on an XCP-ng master."
            return [Finding("certificates", "secure boot", Status.WARNING, "the pool has no UEFI certificates", remedy)]
        return [Finding("certificates", "secure boot", Status.OK, "the pool has UEFI certificates")]

    async def _storage(self, cache: PoolCache) -> Iterable[Finding]:
        return findings.storage(cache, await self._context.call("SM.get_all_records"))

    async def create_private_network(self, network_id: str, name: str) -> None:
        await create_network(self._context, await self._context.now(), network_id, name)

    async def unused_vlan(self, avoided: Collection[int]) -> tuple[str, int]:
        """See `CheckVerbs.unused_vlan`. It prefers an interface that all hosts have, and that has VLANs already."""
        cache = await self._context.now()
        pifs = cache.table("PIF").values()
        trunks = [
            pif
            for pif in pifs
            if str(pif.get("VLAN")) == "-1" and text(pif, "bond_slave_of") in ("", NULL)
            if pif.get("managed") is not False
        ]
        taken = {number(pif, "VLAN") for pif in pifs}
        tag = next((each for each in VLAN_TAGS if each not in taken and each not in avoided), None)
        if not trunks or tag is None:
            raise Refused("the pool has no interface or no tag left for a VLAN")
        host_counts = Counter(text(pif, "device") for pif in trunks)
        best = max(trunks, key=lambda pif: (host_counts[text(pif, "device")], len(refs(pif, "VLAN_slave_of"))))
        return text(best, "device"), tag


def scratch_identity(cluster: str) -> str:
    """The cluster id of a cluster's checks. With the same cookies, they would remove the cluster's flows as stale."""
    names = (f"{cluster}-check{'x' * count}" for count in itertools.count())
    return next(name for name in names if cookie_prefix(name) != cookie_prefix(cluster))


def _greet(connection: HostConnection) -> bytes:
    """Ask a host for its front page; its certificate as DER, or nothing without TLS. Blocks."""
    try:
        connection.connect()
        certificate = connection.sock.getpeercert(True) if isinstance(connection.sock, ssl.SSLSocket) else None
        connection.request("GET", "/", headers={"User-Agent": "ringstead", "Connection": "close"})
        connection.getresponse()
    except (OSError, http.client.HTTPException) as error:
        raise PoolUnreachable(f"{connection.host} takes connections but does not answer: {error}") from None
    finally:
        connection.close()
    return certificate or b""
