"""Host failure: a host's BMC, fencing, and the notices about hosts that are down."""

from __future__ import annotations

from collections.abc import Iterable

from ringstead.api.console.cloud.recovery import recovery_notice
from ringstead.api.console.cluster.host_certificates import CONFIRM, chosen_trust, trust_fields
from ringstead.api.console.cluster.survey import sentence
from ringstead.api.console.frame.routes import CLOUD_ADMIN, Routes
from ringstead.api.console.frame.view import Button, Done, Field, Form, Notice, Refused
from ringstead.api.console.frame.visit import Visit
from scheduler.answers.hosts import HostDetails
from scheduler.bmc.login import BmcAddress
from scheduler.errors import RequestError
from scheduler.requests.hosts import FenceHost, SetHostBmc, ShowHostFencing

routes = Routes()
FENCEABLE = ("silent", "dead")


async def failure_notices(visit: Visit, hosts: Iterable[HostDetails]) -> list[Notice]:
    """What the operator can do about those of these hosts that are down, or were too often."""
    notices = []
    for host in hosts:
        if host.state not in (*FENCEABLE, "fenced", "disabled"):
            continue
        found = await visit.ask(ShowHostFencing(host.id))
        if host.state == "silent":
            details = [host.problem, found.obstacle and f"It is not fenced automatically: {found.obstacle}."]
            details.append(
                "Evacuate restarts those that have all their disks on the ring." if found.can_evacuate else ""
            )
            details += [f"Server {each.server} {each.text}." for each in found.failovers]
            details += [f"Failover: {note}." for note in found.failover_notes]
            text = f"Host {host.name} does not answer."
            if host.servers:
                text += " Its servers may still run."
            notices.append(Notice(text, "bad", [*filter(None, details)], [Button("/hosts/fence", {"name": host.id})]))
        elif host.state == "disabled" and found.failover_notes:
            notices.append(Notice(f"Host {host.name} takes no servers", "warn", [*map(sentence, found.failover_notes)]))
        for server in found.stranded:
            title = f"Server {server.name} of host {host.name} cannot restart elsewhere"
            notices.append(recovery_notice(title, server.project, server.recovery))
    return notices


async def _bmc_form(visit: Visit) -> Form:
    bmc = (await visit.ask(ShowHostFencing(visit.exact("name")))).bmc
    after = f"{bmc.fence_after_s / 60:g}" if bmc else "0"
    fields = [
        Field("url", "Address", value=bmc.url if bmc else "", help="redfish://HOST or ipmi://HOST. Empty removes it."),
        Field("user", "User", value=bmc.user if bmc else ""),
        Field("password", "Password", "password", autocomplete="new-password", help="Needed when the login changes."),
        *trust_fields(bmc.verify if bmc else CONFIRM),
        Field("after", "Fence after this many minutes of silence", value=after, help="0: only when you ask."),
    ]
    return Form(fields, "Fencing cuts the host's power through its BMC. The login is tested now.", submit="Save")


@routes.action("/hosts/bmc", "Set BMC", CLOUD_ADMIN, form=_bmc_form)
async def set_bmc(visit: Visit) -> Done:
    name, url, password = visit.exact("name"), visit.text("url", ""), visit.exact("password", "")
    user, after_s = visit.text("user", ""), visit.number("after") * 60
    old = (await visit.ask(ShowHostFencing(name))).bmc
    verify = await chosen_trust(visit, "url") if url and _has_certificate(url) else "system"
    if isinstance(verify, Done):
        return verify
    if old and not password and (url, user, verify) == (old.url, old.user, old.verify):
        found = await visit.ask(SetHostBmc(name, fence_after_s=after_s))
    else:
        found = await visit.ask(SetHostBmc(name, url, user, password, verify, after_s))
    return Done(f"{'Set' if found.bmc else 'Removed'} the BMC of {found.host}")


def _has_certificate(url: str) -> bool:
    try:
        return BmcAddress.parse(url).protocol == "redfish"
    except RequestError as error:
        raise Refused(str(error), field="url") from None


async def _fence_form(visit: Visit) -> Form:
    found = await visit.ask(ShowHostFencing(visit.exact("name")))
    word = Field(
        "is_off",
        f"I have made sure that {found.host} is switched off",
        "checkbox",
        required=found.bmc is None,
        help="If it still runs, two hosts write to the same disks and destroy their data.",
    )
    how = f"Its power is cut through {found.bmc.url}, unless you say that it is off." if found.bmc else "It has no BMC."
    return Form([word], f"{how} Its servers then restart on other hosts if all their disks are shared.")


@routes.action("/hosts/fence", "Fence", CLOUD_ADMIN, form=_fence_form, danger=True)
async def fence(visit: Visit) -> Done:
    drain = await visit.ask(FenceHost(visit.exact("name"), visit.flag("is_off")))
    return Done(f"Restarting the servers of {drain.hosts[0]}", task_id=drain.task_id)
