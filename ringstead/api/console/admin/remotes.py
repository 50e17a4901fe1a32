"""The remotes, as `ringstead remote` keeps them, and the replication links of all projects.

Invariant: only administrators give addresses. A remote's keys appear in no page, message or line of the audit log.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from proxy.migration.sources import SourceBucket
from proxy.s3.errors import S3Error
from proxy.sites.errors import RemoteError
from proxy.sites.registry import Remote
from proxy.sites.remote_fields import parse_certificates, parse_keys, parse_region, parse_url
from proxy.sites.status import LinkStatus, status_of
from proxy.sites.watch import source_name
from proxy.store.encryption.sealing import SecretUnreadable
from ringstead.api.console.admin.projects import require_projects
from ringstead.api.console.buckets.bucket import bucket_of
from ringstead.api.console.frame.routes import ADMIN, Menu, Routes
from ringstead.api.console.frame.view import (
    Block,
    Button,
    Code,
    Done,
    Field,
    Form,
    Link,
    Notice,
    Page,
    Refused,
    Table,
    Time,
)
from ringstead.api.console.frame.visit import Visit
from ringstead.api.console.site_links import link_blocks, sites_of, state_badge, visible_links
from ringstead.api.console.text_lists import words

routes = Routes()

PATH: Final = "/replication"
_REACH: Final = "Members can then write to every bucket that the remote's keys reach."
_OPEN_FORM: Final = Form([Field("project", "Project", required=True)], _REACH)
_REMOVE_FORM: Final = Form(intro="Its address and keys are forgotten. The copies there stay.")


@routes.page(PATH, "Replication", ADMIN, menu=Menu("Object store", "arrows-right-left", 35))
async def show(visit: Visit) -> Page:
    remotes = Table(
        list((await sites_of(visit).registry.read()).remotes.values()),
        {
            "Name": lambda one: one.name,
            "Address": lambda one: Code(one.url),
            "Open to": lambda one: ", ".join(("administrators", *one.projects)),
        },
        title="Remotes",
        empty="No remotes. Add another S3 server, and buckets can be replicated to it.",
        key=lambda one: {"name": one.name},
        actions=[f"{PATH}/{verb}" for verb in ("allow", "deny", "replace", "remove")],
        offers=lambda one, path: bool(one.projects) or not path.endswith("/deny"),
    )
    report = await visible_links(visit)
    unread = [] if report.complete else [Notice("Some targets could not be read yet, and are left out.", "warn")]
    blocks: list[Block] = [remotes, *unread, _link_table(report.statuses)]
    return Page("Replication", blocks, subtitle="To other sites.", buttons=[Button(f"{PATH}/add", primary=True)])


def _link_table(statuses: Sequence[LinkStatus]) -> Table[LinkStatus]:
    return Table(
        statuses,
        {
            "Source": lambda one: Link(source_name(one), f"{PATH}/link", {"id": one.link.id}),
            "Target": lambda one: one.link.target,
            "State": lambda one: state_badge(one.state),
            "Backlog": lambda one: one.backlog if one.link.enabled else "",
            "Failed keys": lambda one: one.failed_count,
            "Waiting since": lambda one: Time(one.oldest_us / 1e6),
        },
        title="Targets",
        empty="Nothing is replicated. Add a target on a bucket's Replication tab.",
        key=lambda one: {"id": one.link.id},
        name="link_",
    )


@routes.page(f"{PATH}/link", "Target", ADMIN)
async def show_link(visit: Visit) -> Page:
    sites = sites_of(visit)
    entry = (await sites.registry.read()).links.get(visit.exact("id"))
    if entry is None or (active := await sites.active(entry, paused_too=True)) is None:
        raise Refused("There is no such target.", 404)
    status, buttons = await status_of(sites.store, active.source, active.link), []
    with suppress(S3Error):  # another project's Swift container has no name in S3, or shares it with a bucket
        if (bucket := await bucket_of(visit, entry.container.decode())).settings.account == entry.account:
            buttons.append(Button("/buckets/replication", bucket.query, "Open the bucket"))
    blocks = link_blocks(status, sites.store.now_us(), with_keys=True)
    return Page(source_name(status), blocks, buttons=buttons, crumbs=[Link("Replication", PATH)])


# ---------------------------------------------------------------------------------------------------------------- forms


async def _add_form(visit: Visit) -> Form:
    projects = Field("projects", "Open to projects", help=f"Separated by commas. {_REACH}")
    fields = [Field("name", "Name", required=True), *_server_fields(SourceBucket("", "", "", "")), projects]
    return Form(fields, "The keys are tested, stored encrypted, and never shown again.")


async def _replace_form(visit: Visit) -> Form:
    remote = await _remote(visit)
    server = SourceBucket(remote.url, "", "", "")
    with suppress(SecretUnreadable):
        server = sites_of(visit).registry.address(remote, "")
    return Form(_server_fields(server), "Enter both keys again. Projects and backlogs stay.", submit="Save")


async def _close_form(visit: Visit) -> Form:
    choices = {name: name for name in (await _remote(visit)).projects}
    return Form(
        [Field("project", "Project", "select", choices=choices)], "Rules that its members have set stop copying."
    )


def _server_fields(server: SourceBucket) -> list[Field]:
    region = "" if server.region == parse_region("", server.url) else server.region
    return [
        Field("url", "Address", value=server.url, required=True, help="https://HOST or https://HOST:PORT."),
        Field("access_key", "Access key", required=True),
        Field("secret_key", "Secret key", "password", required=True, autocomplete="new-password"),
        Field(
            "region",
            "Region",
            value=region,
            help="Empty means the region in an AWS address, or us-east-1.",
            advanced=True,
        ),
        Field("host_style", "Put the bucket into the host name", "checkbox", value=server.host_style, advanced=True),
        Field(
            "ca",
            "CA certificates",
            "textarea",
            value=server.ca,
            help="PEM. Empty means the system's certificate authorities.",
            advanced=True,
        ),
    ]


def _entered_server(visit: Visit) -> SourceBucket:
    url, ca = parse_url(visit.text("url")), visit.text("ca", "")
    return SourceBucket(
        url,
        "",
        *parse_keys(visit.text("access_key"), visit.text("secret_key")),
        region=parse_region(visit.text("region", ""), url),
        host_style=visit.flag("host_style"),
        ca=ca and parse_certificates(ca, "the field CA certificates"),
    )


# -------------------------------------------------------------------------------------------------------------- actions


@routes.action(f"{PATH}/add", "Add remote", ADMIN, form=_add_form)
async def add(visit: Visit) -> Done:
    name, projects = visit.text("name"), words(visit, "projects")
    if name in (await sites_of(visit).registry.read()).remotes:
        raise Refused(f"There is a remote {name} already.", 409, field="name")
    await require_projects(visit, projects, "projects")
    url = await _save(visit, name, projects, exists_ok=False)
    return Done(f"Added the remote {name} at {url}, open to {', '.join(('administrators', *projects))}")


@routes.action(f"{PATH}/replace", "Change address or keys", ADMIN, form=_replace_form)
async def change(visit: Visit) -> Done:
    name = (await _remote(visit)).name
    return Done(f"Saved the remote {name} at {await _save(visit, name, (), exists_ok=True)}")


@routes.action(f"{PATH}/allow", "Open to a project", ADMIN, form=_OPEN_FORM)
async def allow(visit: Visit) -> Done:
    name, project = (await _remote(visit)).name, visit.text("project")
    await require_projects(visit, [project], "project")
    await sites_of(visit).set_access(name, project, allowed=True)
    return Done(f"Opened {name} to {project}")


@routes.action(f"{PATH}/deny", "Close to a project", ADMIN, form=_close_form)
async def deny(visit: Visit) -> Done:
    name, project = (await _remote(visit)).name, visit.exact("project")
    await sites_of(visit).set_access(name, project, allowed=False)
    return Done(f"Closed {name} to {project}")


@routes.action(f"{PATH}/remove", "Remove", ADMIN, form=_REMOVE_FORM, danger=True)
async def remove(visit: Visit) -> Done:
    name = (await _remote(visit)).name
    await sites_of(visit).remove_remote(name)
    return Done(f"Removed the remote {name}")


async def _remote(visit: Visit) -> Remote:
    remote = (await sites_of(visit).registry.read()).remotes.get(visit.exact("name"))
    if remote is None:
        raise Refused("There is no such remote.", 404)
    return remote


async def _save(visit: Visit, name: str, projects: Sequence[str], *, exists_ok: bool) -> str:
    """Try and store what the form says. Returns the address."""
    server = _entered_server(visit)
    try:
        await sites_of(visit).add_remote(name, server, projects, exists_ok=exists_ok)
    except RemoteError as error:
        if error.code:  # the server's own message may repeat the access key
            raise Refused(f"{server.url} answers {error.code[:64]}. Check the keys and the region.", 409) from None
        advice = "" if error.advice else " Check the address."
        raise Refused(f"{server.url}: {error}.{advice}", 409, field="url") from None
    return server.url
