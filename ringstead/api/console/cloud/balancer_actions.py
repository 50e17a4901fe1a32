"""What can be done to a load balancer. A new listener comes with a pool of its own, its members and a health check.

Invariant: a form that is sent unchanged changes nothing, also where Octavia's API has set more than the form shows.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, TypeVar, get_args

from ringstead.api.console.cloud import things
from ringstead.api.console.cloud.balancers import ALGORITHMS, PATH, PERSISTENCES, pool_names
from ringstead.api.console.cloud.things import key_of, project_of, select, target
from ringstead.api.console.frame.routes import Routes, cloud
from ringstead.api.console.frame.tables import natural
from ringstead.api.console.frame.view import Done, Field, Form, Notice, Refused, url
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.text_lists import words
from ringstead_common.counts import count_text
from scheduler.drivers.network_plan import ForwardedHeader
from scheduler.errors import RequestError, ServiceError
from scheduler.networks.balancers import wanted
from scheduler.networks.balancers.configuration import Configuration
from scheduler.networks.balancers.rules import HTTP_CHECKS, HTTP_LISTENERS
from scheduler.records.network.balancers import BalancerRecord, Common, MonitorRecord
from scheduler.requests import balancers
from scheduler.requests.certificates import ListCertificates
from scheduler.requests.networks import ListSubnets
from scheduler.requests.routers import CreateFloatingIp, ListFloatingIps, UpdateFloatingIp
from scheduler.transactions.display_names import displayed

routes = Routes()

C = TypeVar("C", bound=Common)

_PROTOCOLS: Final = {
    "HTTP": "HTTP",
    "TERMINATED_HTTPS": "HTTPS, terminated at the load balancer",
    "HTTPS": "TLS, passed on to the members",
    "TCP": "TCP",
    "UDP": "UDP",
}
_CHECKS: Final = {
    "": "None",
    "TCP": "TCP connection",
    "HTTP": "HTTP request",
    "HTTPS": "HTTPS request",
    "TLS-HELLO": "TLS handshake",
    "PING": "Ping",
    "UDP-CONNECT": "UDP datagram",
}
_CHECK_FIGURES: Final = {
    "delay_s": "Seconds between checks",
    "timeout_s": "Seconds to wait for an answer",
    "fall": "Failures until a member is down",
    "rise": "Successes until it is up again",
}
_NEW_ON: Final = "new on "
"""Before a network's id, among the choices of a floating address."""


async def _configuration(visit: Visit) -> Configuration:
    return (await visit.ask(balancers.ShowBalancer(*target(visit)))).configuration


def _part(visit: Visit, noun: str, parts: Iterable[C]) -> C:
    for part in parts:
        if part.id == visit.exact(noun):
            return part
    raise Refused(f"The {noun} no longer exists.", 404)


def _enabled_field(part: Common) -> Field:
    return Field("enabled", "Enabled", "checkbox", value=part.enabled)


def _clients_field(cidrs: Iterable[str] = (), *, advanced: bool = False) -> Field:
    advice = "Such as 192.0.2.0/24, separated by commas. Empty means anywhere."
    return Field("clients", "Allowed clients", value=", ".join(cidrs), help=advice, advanced=advanced)


# ------------------------------------------------------------------------------------- a new load balancer or listener


async def _member_fields(visit: Visit, port_advice: str) -> list[Field]:
    servers = dict(sorted((await things.server_choices(visit)).items(), key=lambda pair: natural(pair[1])))
    others = "Addresses, such as 10.0.0.5 or 10.0.0.6:8080, separated by commas."
    return [
        Field("servers", "Members", "checkboxes", choices=servers),
        Field("member_port", "Port of the members", "number", help=port_advice),
        Field("addresses", "Other members", help=others, advanced=True),
    ]


def _new_members(visit: Visit) -> tuple[wanted.NewMember, ...]:
    port = visit.integer("member_port", 0, least=1, most=65535)
    try:
        typed = [wanted.NewMember.parse(each) for each in words(visit, "addresses")]
    except RequestError as error:
        raise Refused(str(error), field="addresses") from None
    chosen = [wanted.NewMember(server=each) for each in visit.all("servers")]
    return tuple(wanted.NewMember(each.address, each.port or port, each.server) for each in (*chosen, *typed))


async def _listener_fields(visit: Visit) -> list[Field]:
    found = [one.record for one in await visit.ask(ListCertificates(project_of(visit)))]
    certificates = {"": "None"} | {one.name: displayed(one) for one in found}
    certificate = [select("certificate", "Certificate, for HTTPS", certificates)] if found else []
    return [
        select("protocol", "Protocol", _PROTOCOLS),
        Field("port", "Port", "number", value="80", required=True),
        *certificate,
        *await _member_fields(visit, "Empty means the same port, or 80 behind a certificate."),
        Field("check", "Send connections only to members that answer", "checkbox", value=True),
        Field("path", "Path of the health check", help="Such as /health. Empty checks only that the port is open."),
        select("algorithm", "Algorithm", ALGORITHMS, advanced=True),
        _clients_field(advanced=True),
    ]


def _new_listener(visit: Visit) -> wanted.NewListener:
    protocol, certificate = visit.choice("protocol", _PROTOCOLS), visit.text("certificate", "")
    if protocol == "TERMINATED_HTTPS" and not certificate:
        raise Refused("HTTPS needs a certificate. Add one under Certificates, then choose it here.", field="protocol")
    monitor = wanted.NewMonitor(settings=wanted.MonitorSettings(path=visit.text("path", "") or None)).with_http_1_1()
    balancing = wanted.PoolSettings(algorithm=visit.text("algorithm", "") or None)
    pool = wanted.NewPool("", _new_members(visit), monitor if visit.flag("check") else None, balancing)
    settings = wanted.ListenerSettings(certificate=certificate, allowed_cidrs=words(visit, "clients"))
    return wanted.NewListener(visit.integer("port", least=1, most=65535), protocol, pool, settings)


async def _floating_choices(visit: Visit) -> things.Choices:
    found = [one.record for one in await visit.ask(ListFloatingIps(project_of(visit)))]
    external = await things.network_choices(visit, external=True)
    free = {one.id: one.name for one in found if not one.router_id}
    return free | {_NEW_ON + key: f"A new address from {name}" for key, name in external.items()}


async def _attach_floating(visit: Visit, balancer: BalancerRecord) -> str:
    chosen = visit.text("floating")
    if chosen.startswith(_NEW_ON):
        network = chosen.removeprefix(_NEW_ON)
        return (await visit.ask(CreateFloatingIp("", balancer.project, network, port=balancer.port_id))).name
    return (await visit.ask(UpdateFloatingIp(chosen, balancer.project, balancer.port_id))).name


async def _create_form(visit: Visit) -> Form:
    usable, found = await things.network_choices(visit), await visit.ask(ListSubnets(visit.project))
    subnets = sorted((one.record for one in found), key=lambda one: (one.project != visit.project, ":" in one.cidr))
    taken = (one.record.name for one in await visit.ask(balancers.ListBalancers(visit.project)))
    return Form(
        [
            things.name_field(things.free_name("balancer", taken)),
            select("subnet", "Subnet", {s.id: f"{displayed(s)} ({s.cidr})" for s in subnets if s.network_id in usable}),
            *await _listener_fields(visit),
            select("floating", "Floating IP", {"": "None"} | await _floating_choices(visit)),
            Field("address", "Address in the subnet", help="Empty means any free one.", advanced=True),
        ],
        "The members' security groups must admit the load balancer's address.",
    )


@routes.action(f"{PATH}/create", "Create load balancer", cloud("load-balancer.create"), form=_create_form)
async def create(visit: Visit) -> Done:
    name, vip = visit.text("new_name"), wanted.Vip(visit.text("subnet"), address=visit.text("address", ""))
    made = await visit.ask(balancers.CreateBalancer(name, visit.project, vip, (_new_listener(visit),)))
    notices = []
    if visit.text("floating", ""):
        try:
            await _attach_floating(visit, made)
        except ServiceError as error:  # as a failure, it would make people send the form again
            notices.append(Notice("It has no floating IP yet", "warn", [str(error)]))
    return Done(f"Created load balancer {name}", go=url(f"{PATH}/show", key_of(made)), show=notices)


async def _listener_form(visit: Visit) -> Form:
    return Form(await _listener_fields(visit))


@routes.action(f"{PATH}/listener/add", "Add listener", cloud("load-balancer.listener-add"), form=_listener_form)
async def add_listener(visit: Visit) -> Done:
    listener = _new_listener(visit)
    await visit.ask(balancers.AddListener(*target(visit), listener))
    return Done(f"Added a listener on port {listener.port}")


# ------------------------------------------------------------------------------------------------- the load balancer


async def _floating_form(visit: Visit) -> Form:
    return Form([select("floating", "Floating IP", await _floating_choices(visit))])


@routes.action(f"{PATH}/floating-ip", "Attach floating IP", cloud("floating-ip.update"), form=_floating_form)
async def attach_floating(visit: Visit) -> Done:
    return Done(f"Attached {await _attach_floating(visit, (await _configuration(visit)).record)}")


async def _edit_form(visit: Visit) -> Form:
    balancer = await visit.ask(balancers.ShowBalancer(*target(visit)))
    groups = await things.security_group_choices(visit)
    advice = "Without a group, the load balancer's port is not filtered."
    fields = [
        things.name_field(displayed(balancer.record)),
        _enabled_field(balancer.record),
        Field("groups", "Security groups", "checkboxes", choices=groups, value=balancer.group_ids, help=advice),
    ]
    return Form(fields, submit="Save")


@routes.action(f"{PATH}/edit", "Edit", cloud("load-balancer.update"), form=_edit_form)
async def edit(visit: Visit) -> Done:
    before, groups = await visit.ask(balancers.ShowBalancer(*target(visit))), tuple(visit.all("groups"))
    settings = wanted.Settings(new_name=visit.text("new_name"), enabled=visit.flag("enabled"))
    changed = None if set(groups) == set(before.group_ids) else groups
    record = await visit.ask(balancers.UpdateBalancer(*target(visit), settings, changed))
    return Done(f"Saved load balancer {displayed(record)}")


_DELETE: Final = Form(intro="Its listeners close at once. Its servers, floating IP and certificates stay.")


@routes.action(f"{PATH}/delete", "Delete", cloud("load-balancer.delete"), form=_DELETE, danger=True, bulk=True)
async def delete(visit: Visit) -> Done:
    record = await visit.ask(balancers.DeleteBalancer(*target(visit)))
    return Done(f"Deleted load balancer {displayed(record)}", go=url(PATH))


# --------------------------------------------------------------------------------------------------------- listeners


async def _listener_edit_form(visit: Visit) -> Form:
    listener = _part(visit, "listener", (await _configuration(visit)).listeners)
    fields = [_enabled_field(listener), _clients_field(listener.allowed_cidrs)]
    if listener.certificates:
        found = [one.record for one in await visit.ask(ListCertificates(project_of(visit)))]
        names = {one.id: one.name for one in found}
        choices = {one.name: displayed(one) for one in found}
        default, *others = (names.get(key, "") for key, _ in listener.certificates)
        fields.append(select("certificate", "Certificate", choices, default))
        fields.append(Field("sni", "Certificates for other domains (SNI)", "checkboxes", choices=choices, value=others))
    if listener.protocol in HTTP_LISTENERS:
        headers = {each: each for each in get_args(ForwardedHeader)}
        fields.append(Field("headers", "Headers to add", "checkboxes", choices=headers, value=listener.headers))
    if listener.protocol != "UDP":
        limit = str(listener.connections_max) if listener.connections_max > 0 else ""
        fields.append(Field("limit", "Most connections at once", "number", value=limit, help="Empty means no limit."))
    return Form(fields, submit="Save")


@routes.action(
    f"{PATH}/listener/edit", "Edit listener", cloud("load-balancer.listener-update"), form=_listener_edit_form
)
async def edit_listener(visit: Visit) -> Done:
    listener = _part(visit, "listener", (await _configuration(visit)).listeners)
    names = {one.record.id: one.record.name for one in await visit.ask(ListCertificates(project_of(visit)))}
    # Clients compare the references that they wrote, so an unchanged choice is not written again.
    present = [names.get(key, "") for key, _ in listener.certificates]
    default, others = visit.text("certificate", ""), tuple(visit.all("sni"))
    settings = wanted.ListenerSettings(
        enabled=visit.flag("enabled"),
        allowed_cidrs=words(visit, "clients"),
        headers=tuple(visit.all("headers")),
        connections_max=visit.integer("limit", -1 if listener.connections_max else 0, least=1),
        certificate=None if [default] == present[:1] else default,
        sni_certificates=None if set(others) == set(present[1:]) else others,
    )
    await visit.ask(balancers.UpdateListener(*target(visit), listener.id, settings))
    return Done(f"Saved the listener on port {listener.port}")


_REMOVE: Final = Form(intro="Its pool and members are removed too, unless another listener uses them.")


@routes.action(
    f"{PATH}/listener/remove", "Remove listener", cloud("load-balancer.listener-remove"), form=_REMOVE, danger=True
)
async def remove_listener(visit: Visit) -> Done:
    await visit.ask(balancers.RemoveListener(*target(visit), visit.exact("listener"), with_pool=True))
    return Done("Removed the listener")


# ------------------------------------------------------------------------------------------------------------- pools


async def _pool_form(visit: Visit) -> Form:
    pool = _part(visit, "pool", (await _configuration(visit)).pools)
    fields = [
        _enabled_field(pool),
        select("algorithm", "Algorithm", ALGORITHMS, pool.algorithm),
        select("persistence", "Session persistence", PERSISTENCES, pool.persistence),
        Field("cookie", "Name of the application's cookie", value=pool.cookie),
    ]
    return Form(fields, submit="Save")


@routes.action(f"{PATH}/pool/edit", "Edit pool", cloud("load-balancer.pool-update"), form=_pool_form)
async def edit_pool(visit: Visit) -> Done:
    persistence = visit.text("persistence", "")
    settings = wanted.PoolSettings(
        enabled=visit.flag("enabled"),
        algorithm=visit.text("algorithm"),
        persistence=persistence,
        cookie=visit.text("cookie") if persistence == "APP_COOKIE" else None,
    )
    await visit.ask(balancers.UpdateMemberPool(*target(visit), visit.exact("pool"), settings))
    return Done("Saved the pool")


@routes.action(f"{PATH}/pool/remove", "Remove pool", cloud("load-balancer.pool-remove"), danger=True)
async def remove_pool(visit: Visit) -> Done:
    await visit.ask(balancers.RemoveMemberPool(*target(visit), visit.exact("pool")))
    return Done("Removed the pool")


async def _check_form(visit: Visit) -> Form:
    present = (await _configuration(visit)).monitor_of(visit.exact("pool"))
    monitor = present or MonitorRecord(id="", balancer_id="", pool_id="", kind="")
    switch = [] if monitor.enabled else [_enabled_field(monitor)]
    fields = [
        select("kind", "Check", _CHECKS, monitor.kind),
        *switch,
        Field("path", "Path", value=monitor.path, help="For HTTP and HTTPS."),
        Field("domain", "Host header", value=monitor.domain, help="Such as shop.example. It implies HTTP/1.1."),
        Field("codes", "Good statuses", value=monitor.codes, help="Such as 200,204 or 200-399."),
        *(Field(name, label, "number", value=str(getattr(monitor, name))) for name, label in _CHECK_FIGURES.items()),
    ]
    return Form(fields, "Without a check, members get connections whether they answer or not.", submit="Save")


@routes.action(f"{PATH}/pool/check", "Health check", cloud("load-balancer.monitor-update"), form=_check_form)
async def set_check(visit: Visit) -> Done:
    pool, kind = visit.exact("pool"), visit.choice("kind", _CHECKS, "")
    present = (await _configuration(visit)).monitor_of(pool)
    if not kind:
        if present is not None:
            await visit.ask(balancers.RemoveMonitor(*target(visit), pool))
        return Done("The pool has no health check now")
    path, codes = (visit.text(name) if kind in HTTP_CHECKS else None for name in ("path", "codes"))
    domain = visit.text("domain", "") if kind in HTTP_CHECKS else None
    delay_s, timeout_s, fall, rise = (visit.integer(name, least=1) for name in _CHECK_FIGURES)
    settings = wanted.MonitorSettings(
        enabled=visit.flag("enabled") or None,
        path=path,
        codes=codes,
        domain=domain,
        http_version="1.1" if domain and present and domain != present.domain else None,
        delay_s=delay_s,
        timeout_s=timeout_s,
        fall=fall,
        rise=rise,
    )
    if present is not None and present.kind == kind:
        await visit.ask(balancers.UpdateMonitor(*target(visit), pool, settings))
    else:
        monitor = wanted.NewMonitor(kind, settings).with_http_1_1()
        await visit.ask(balancers.AddMonitor(*target(visit), pool, monitor, replaces=True))
    return Done("Saved the health check")


# ----------------------------------------------------------------------------------------------------------- members


async def _members_form(visit: Visit) -> Form:
    pool = select("pool", "Pool", pool_names(await _configuration(visit)))
    return Form([pool, *await _member_fields(visit, "Empty means the port of the pool's other members.")])


@routes.action(f"{PATH}/member/add", "Add members", cloud("load-balancer.member-add"), form=_members_form)
async def add_members(visit: Visit) -> Done:
    if not (members := _new_members(visit)):
        raise Refused("Choose a server, or enter an address.", field="addresses")
    await visit.ask(balancers.AddMembers(*target(visit), members, visit.exact("pool")))
    return Done(f"Added {count_text(len(members), 'member')}")


async def _member_form(visit: Visit) -> Form:
    member = _part(visit, "member", (await _configuration(visit)).members)
    advice = "Its share of the connections, up to 256. With 0 it gets no new ones."
    fields = [
        _enabled_field(member),
        Field("weight", "Weight", "number", value=str(member.weight), help=advice, required=True),
        Field("backup", "Use it only while all other members are down", "checkbox", value=member.backup),
    ]
    return Form(fields, submit="Save")


@routes.action(f"{PATH}/member/edit", "Edit member", cloud("load-balancer.member-update"), form=_member_form, bulk=True)
async def edit_member(visit: Visit) -> Done:
    enabled, backup = visit.flag("enabled"), visit.flag("backup")
    settings = wanted.MemberSettings(enabled=enabled, weight=visit.integer("weight"), backup=backup)
    await visit.ask(balancers.UpdateMember(*target(visit), visit.exact("member"), settings=settings))
    return Done("Saved the member")


@routes.action(f"{PATH}/member/remove", "Remove member", cloud("load-balancer.member-remove"), danger=True, bulk=True)
async def remove_member(visit: Visit) -> Done:
    await visit.ask(balancers.RemoveMember(*target(visit), visit.exact("member")))
    return Done("Removed the member")
