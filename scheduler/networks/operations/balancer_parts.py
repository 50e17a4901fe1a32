"""Changes to a load balancer's listeners, pools, members and monitors, with their defaults.

An `Editor` collects the changes of one request and resolves what they refer to. `commit` checks the result as a whole.

Invariant: a part is only ever looked for in the load balancer that is edited, and so in that one's project.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import fields, replace
from typing import Any, Final, TypeVar

from ringstead_common.messages import short
from scheduler.errors import RequestError
from scheduler.networks import host_limits
from scheduler.networks.addresses import parse_address, parse_cidr
from scheduler.networks.balancers import rules
from scheduler.networks.balancers.configuration import (
    Configuration,
    member_text,
    read_configuration,
    reserved_addresses,
    save,
)
from scheduler.networks.balancers.wanted import (
    ListenerSettings,
    MemberSettings,
    NewListener,
    NewMember,
    NewMonitor,
    NewPool,
    PoolSettings,
    Settings,
)
from scheduler.networks.layout import read_ports
from scheduler.networks.operations.notes import check_tags, check_text
from scheduler.records import store
from scheduler.records.network.balancers import (
    BalancerRecord,
    CertificateRecord,
    Common,
    ListenerRecord,
    MemberPoolRecord,
    MemberRecord,
    MonitorRecord,
    Part,
)
from scheduler.records.network.networks import SubnetRecord
from scheduler.records.types import ServerRecord
from scheduler.transactions import references
from scheduler.transactions.operations import TransactionContext, id_for_each

C = TypeVar("C", bound=Common)
P = TypeVar("P", bound=Part)
HTTP_PORT: Final = 80


def with_settings(record: C, settings: Settings) -> C:
    """The record with those settings that are given and are fields of its own. RequestError."""
    own = {each.name for each in fields(record)}
    values = {each.name: getattr(settings, each.name) for each in fields(settings) if each.name in own}
    values["name"] = settings.new_name and check_text("name", settings.new_name)
    values["description"] = settings.description and check_text("description", settings.description)
    values["tags"] = settings.tags and check_tags(settings.tags, rules.TAGS_MAX)
    return replace(record, **{key: value for key, value in values.items() if value is not None})


def _aliases(part: Part) -> tuple[str, ...]:
    if isinstance(part, ListenerRecord):
        return str(part.port), f"{part.port}/{'udp' if part.protocol == 'UDP' else 'tcp'}"
    return (part.address, member_text(part)) if isinstance(part, MemberRecord) else ()


class Editor:
    """Edits one load balancer, under the networking lock. Methods raise RequestError, NoSuchRecord or AmbiguousName."""

    def __init__(self, transaction: TransactionContext, record: BalancerRecord) -> None:
        self._transaction = transaction
        self._connection = transaction.connection
        self._record = record
        self._reserved = reserved_addresses(self._connection, record.network_id)
        self._subnet = store.get(self._connection, SubnetRecord, record.subnet_id)
        self._before = read_configuration(self._connection, record)
        self._parts: dict[str, Part] = {part.id: part for part in self._before.parts}

    def commit(self) -> None:
        """Check and store all changes. Duplicate, QuotaExceeded."""
        after = Configuration.of(self._record, self._parts.values())
        rules.check(after)
        save(self._connection, self._before, after, self._transaction.now_s)
        if after.size > self._before.size:
            host_limits.check_parts(self._connection, self._record.project)

    def find(self, kind: type[P], name: str, pool_id: str = "") -> P:
        """Find a part by id, by name, by a listener's port or a member's address, or by the beginning of the id; in
        this order.
        """
        parts = self._all(kind, pool_id)
        for found in (
            [each for each in parts if each.id == name],
            [each for each in parts if name and each.name == name],
            [each for each in parts if name in _aliases(each)],
            [each for each in parts if len(name) >= store.PREFIX_CHARACTERS_MIN and each.id.startswith(name)],
        ):
            if len(found) > 1:
                choices = ", ".join((*_aliases(each)[1:], each.id)[0] for each in found[:10])
                raise store.AmbiguousName(f"{name!r} fits {len(found)} {store.NOUNS[kind]}s; name one: {choices}")
            if found:
                return found[0]
        raise store.NoSuchRecord(f"load balancer {self._record.name} has no {store.NOUNS[kind]} {short(name)!r}")

    def pool(self, name: str) -> MemberPoolRecord:
        """Find a pool as `find` does, or by a listener that uses it. An empty name is the only pool."""
        pools = self._all(MemberPoolRecord)
        if not name and len(pools) != 1:
            raise RequestError(f"load balancer {self._record.name} has {len(pools)} pools; name a pool or its listener")
        try:
            return self.find(MemberPoolRecord, name) if name else pools[0]
        except store.NoSuchRecord:
            if not any(name in (each.name, *_aliases(each)) and each.pool_id for each in self._all(ListenerRecord)):
                raise
        return self.find(MemberPoolRecord, self.find(ListenerRecord, name).pool_id)

    def member(self, name: str, pool: str) -> MemberRecord:
        """Find a member in that pool, or in any if `pool` is empty."""
        return self.find(MemberRecord, name, pool and self.pool(pool).id)

    def monitor(self, pool: MemberPoolRecord) -> MonitorRecord:
        for monitor in self._all(MonitorRecord, pool.id):
            return monitor
        raise store.NoSuchRecord(f"pool {pool.name or pool.id} has no health monitor")

    def remove(self, part: Part) -> str:
        """Remove a part, and return its id.

        A pool takes its members and monitor along, and leaves its listeners without a pool.
        """
        del self._parts[part.id]
        for listener in self._all(ListenerRecord, part.id):
            self._put(replace(listener, pool_id=""))
        self._parts = {key: each for key, each in self._parts.items() if getattr(each, "pool_id", "") != part.id}
        return part.id

    def _all(self, kind: type[P], pool_id: str = "") -> list[P]:
        parts = (each for each in self._parts.values() if isinstance(each, kind))
        return [each for each in parts if pool_id in ("", getattr(each, "pool_id", ""))]

    def _new(self, kind: type[P], id_: str, /, **values: Any) -> P:
        now_s = self._transaction.now_s
        part: Any = kind(id=id_ or self._transaction.new_id(), balancer_id=self._record.id, created_s=now_s, **values)
        return part  # type: ignore[no-any-return]

    def _put(self, part: Part) -> str:
        self._parts[part.id] = part
        return part.id

    # -------------------------------------------------------------------------------------------------------- listeners

    def add_listener(self, wanted: NewListener, *, id_: str = "") -> str:
        """Returns its id, as all methods that add or change a part do."""
        protocol = wanted.protocol or ("TERMINATED_HTTPS" if wanted.settings.certificate else "TCP")
        rules.check_choice("listener protocol", protocol, tuple(rules.POOL_PROTOCOLS))
        listener_id = self.change_listener(
            self._new(ListenerRecord, id_, protocol=protocol, port=wanted.port), wanted.settings
        )
        if wanted.new_pool is not None:
            self.add_pool(wanted.new_pool, self.find(ListenerRecord, listener_id))
        return listener_id

    def change_listener(self, listener: ListenerRecord, settings: ListenerSettings) -> str:
        """The default certificate and the others can change separately."""
        if settings.allowed_cidrs:
            cidrs = dict.fromkeys(str(parse_cidr(each)) for each in settings.allowed_cidrs)
            settings = replace(settings, allowed_cidrs=tuple(cidrs))
        if settings.headers is not None:
            listener = replace(listener, written_headers=())
            settings = replace(settings, headers=tuple(sorted({each.title() for each in settings.headers})))
        default, others = listener.certificates[:1], listener.certificates[1:]
        if settings.certificate is not None:
            default = self._certificates([settings.certificate] if settings.certificate else [])
        if settings.sni_certificates is not None:
            others = self._certificates(settings.sni_certificates)
        if others and not default:
            raise RequestError("a listener with SNI certificates also needs a default certificate")
        if settings.member_pool is not None:
            listener = replace(listener, pool_id=settings.member_pool and self.pool(settings.member_pool).id)
        return self._put(replace(with_settings(listener, settings), certificates=(*default, *others)))

    def remove_listener(self, listener: ListenerRecord, *, with_pool: bool) -> str:
        """A pool that another listener uses always stays."""
        if with_pool and listener.pool_id and self._all(ListenerRecord, listener.pool_id) == [listener]:
            self.remove(self._parts[listener.pool_id])
        return self.remove(listener)

    def _certificates(self, written: Sequence[str]) -> tuple[tuple[str, str], ...]:
        def find(reference: str) -> CertificateRecord:
            name = check_text("certificate reference", reference).rstrip("/").rpartition("/")[2]
            return references.owned(self._connection, CertificateRecord, name, self._record.project)

        return tuple((find(each).id, each) for each in dict.fromkeys(written))

    # ------------------------------------------------------------------------------------------------ pools and monitors

    def add_pool(self, wanted: NewPool, listener: ListenerRecord | None = None, *, id_: str = "") -> str:
        """Add a pool with its members and monitor, and return its id. Raises Duplicate if the listener has a pool."""
        if listener is not None and listener.pool_id:
            raise rules.Duplicate(f"the listener on port {listener.port} has a pool already")
        protocol = wanted.protocol or rules.POOL_PROTOCOLS["TCP" if listener is None else listener.protocol][0]
        pool = self._new(MemberPoolRecord, id_, protocol=protocol)
        self.change_pool(pool, wanted.settings)
        if listener is not None:
            self._put(replace(listener, pool_id=pool.id))
        self.add_members(pool, wanted.members)
        if wanted.monitor is not None:
            self.add_monitor(pool, wanted.monitor)
        return pool.id

    def change_pool(self, pool: MemberPoolRecord, settings: PoolSettings) -> str:
        """Change a pool's settings, and return its id. Its protocol can't be changed."""
        return self._put(with_settings(pool if settings.persistence is None else replace(pool, cookie=""), settings))

    def add_monitor(self, pool: MemberPoolRecord, wanted: NewMonitor, *, id_: str = "") -> str:
        """Add a health monitor to a pool, and return its id. A pool has at most one."""
        http = "HTTPS" if pool.protocol == "HTTPS" else "HTTP"
        usual = http if wanted.settings.path else "UDP-CONNECT" if pool.protocol == "UDP" else "TCP"
        return self.change(self._new(MonitorRecord, id_, pool_id=pool.id, kind=wanted.kind or usual), wanted.settings)

    def change(self, part: Part, settings: Settings) -> str:
        """Change settings that refer to nothing."""
        return self._put(with_settings(part, settings))

    # ---------------------------------------------------------------------------------------------------------- members

    def add_members(
        self, pool: MemberPoolRecord, wanted: Sequence[NewMember], *, ids: Sequence[str] = ()
    ) -> tuple[str, ...]:
        """Returns the new members' ids."""
        usual_port = self._usual_port(pool)
        pairs = zip(wanted, id_for_each(ids, len(wanted)), strict=True)
        return tuple(self._put(self._member(pool, each, usual_port, id_=id_)) for each, id_ in pairs)

    def set_members(self, pool: MemberPoolRecord, wanted: Sequence[NewMember], *, additive: bool) -> tuple[str, ...]:
        """A member that has the address and port of a wanted one keeps its id. Unless `additive`, the others go."""
        known = {(each.address, each.port): each for each in self._all(MemberRecord, pool.id)}
        usual_port, ids = self._usual_port(pool), []
        for each in wanted:
            member = self._member(pool, each, usual_port)
            if old := known.pop((member.address, member.port), None):
                member = replace(
                    old, subnet_id=member.subnet_id or old.subnet_id, written_address=member.written_address
                )
            ids.append(self.change_member(member, each.settings))
        for member in () if additive else known.values():
            del self._parts[member.id]
        return tuple(ids)

    def change_member(self, member: MemberRecord, settings: MemberSettings) -> str:
        """A member's address and port can't be changed."""
        return self._put(self._with_member_settings(member, settings))

    def _with_member_settings(self, member: MemberRecord, settings: MemberSettings) -> MemberRecord:
        if settings.monitor_address is not None:
            member = replace(member, written_monitor_address=check_text("address", settings.monitor_address))
        if settings.monitor_address:
            settings = replace(settings, monitor_address=self._address(settings.monitor_address))
        return with_settings(member, settings)

    def _member(self, pool: MemberPoolRecord, wanted: NewMember, usual_port: int, *, id_: str = "") -> MemberRecord:
        project = self._record.project
        subnet_id = wanted.subnet_id and references.find_subnet(self._connection, wanted.subnet_id, project).id
        if bool(wanted.address) == bool(wanted.server):
            raise RequestError("a member is either an address or a server")
        name, address = self._server(wanted.server) if wanted.server else ("", wanted.address)
        if not (port := wanted.port or usual_port):
            raise RequestError(f"member {short(name or address)} needs a port, because its pool has no default port")
        values = {"name": name, "address": self._address(address), "port": port, "subnet_id": subnet_id}
        values["written_address"] = check_text("address", address)
        return self._with_member_settings(self._new(MemberRecord, id_, pool_id=pool.id, **values), wanted.settings)

    def _usual_port(self, pool: MemberPoolRecord) -> int:
        ports = {each.port for each in self._all(MemberRecord, pool.id)} or {
            HTTP_PORT if each.certificates else each.port for each in self._all(ListenerRecord, pool.id)
        }
        return ports.pop() if len(ports) == 1 else 0

    def _address(self, text: str) -> str:
        return rules.member_address(text, self._record, self._subnet, self._reserved)

    def _server(self, name: str) -> tuple[str, str]:
        """Return a server's name, and its address that is nearest to the load balancer."""
        server = references.owned(self._connection, ServerRecord, name, self._record.project)
        version = parse_address(self._record.address).version
        own = [
            fixed
            for port in read_ports(self._connection, server.id)
            for fixed in port.fixed
            if parse_address(fixed.address).version == version
        ]
        if not own:
            raise RequestError(f"server {server.name} has no IPv{version} address; give it a NIC on a subnet first")
        return server.name, min(own, key=lambda each: each.subnet.id != self._subnet.id).address
