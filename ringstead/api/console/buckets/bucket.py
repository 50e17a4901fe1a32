"""The bucket that a visit is about: the S3 client for it, its settings, and what its pages have in common.

Changes go through the S3 and Swift APIs, which decide. `Bucket.may` asks the same function as they do, to choose the buttons
and settings that a page shows.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import quote

from proxy.access import authorization
from proxy.access.authorization import Action, Resource, may
from proxy.http.message import Request
from proxy.identity.project_buckets import projects_with_bucket
from proxy.identity.sessions import Origin, Session, TemporaryCredentials
from proxy.reports.activity import Activity
from proxy.s3.app import S3App
from proxy.s3.errors import S3Error
from proxy.s3.request.names import check_bucket
from proxy.s3.settings import S3Settings
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.settings import ContainerSettings
from proxy.store.model import NoSuchAccount, NoSuchContainer
from proxy.store.names import project_of
from proxy.store.streams import EMPTY_BODY
from proxy.swift.app import SwiftApp
from ringstead.api.console.buckets.client import BucketClient
from ringstead.api.console.frame.view import Badge, Block, Button, Cell, Link, Notice, Page, Refused
from ringstead.api.console.frame.visit import Visit
from ringstead.api.core.backend import Backend

_LOG_INTERVAL_S_MAX: Final = 10.0
_TABS: Final = (
    ("Access", "/buckets/access", Action.GET_BUCKET_POLICY),
    ("Lifecycle", "/buckets/lifecycle", Action.GET_LIFECYCLE_CONFIGURATION),
    ("CORS", "/buckets/cors", Action.GET_BUCKET_CORS),
    ("Events", "/buckets/events", Action.GET_BUCKET_NOTIFICATION),
    ("Replication", "/buckets/replication", Action.GET_REPLICATION_CONFIGURATION),
    ("Unfinished uploads", "/buckets/uploads", Action.LIST_BUCKET_MULTIPART_UPLOADS),
    ("Settings", "/buckets/settings", Action.LIST_BUCKET),
)


class _Dialects:
    """S3 and Swift on this process's store, with events and access logs."""

    def __init__(self, backend: Backend) -> None:
        settings = S3Settings(region=backend.proxy.s3_region, lifecycle_day_s=backend.proxy.lifecycle_day_s)
        activity = Activity(backend.store, settings)
        self.s3 = activity.of_s3(S3App(backend.store, backend.identity, settings, now_us=backend.store.now_us).handle)
        self.swift = activity.of_swift(SwiftApp(backend.store, backend.identity).handle)
        if backend.cluster.background is not None:
            interval_s = min(backend.proxy.bucket_log_interval_s, _LOG_INTERVAL_S_MAX)
            backend.cluster.background.start_soon(activity.logs.run, interval_s)


def client_of(visit: Visit, name: str = "") -> BucketClient:
    """The client for the bucket that the visit names, or another."""
    backend = visit.backend

    def credentials(life_s: int, page_origin: str) -> TemporaryCredentials:
        now_s, login = int(backend.clock()), visit.issue_token(visit.user, life_s)
        session = Session(Origin(login=login), now_s, now_s + life_s, page_origin=page_origin)
        return backend.identity.session_tokens.issue(session)

    return BucketClient(
        name=name or visit.exact("bucket"),
        handle=visit.shared(_Dialects).s3,
        credentials=credentials,
        endpoint=backend.store_url(visit.request),
        address=visit.client,
        scheme=visit.request.url.scheme,
        request_id=f"console{secrets.token_hex(8)}",
        now_s=backend.clock,
        tls_version=visit.tls_version,
    )


@dataclass(frozen=True)
class Bucket:
    """`settings` are not for everybody's eyes: ask `may` or `require` before showing one."""

    visit: Visit
    settings: ContainerSettings

    @property
    def name(self) -> str:
        """Empty for the account itself."""
        return self.settings.container.decode()

    @property
    def query(self) -> dict[str, str]:
        return {"bucket": self.name}

    @property
    def project(self) -> str:
        return project_of(self.settings.account)

    @property
    def is_own(self) -> bool:
        """Whether it is in the project that the visitor works in."""
        return self.settings.account == self.visit.user.account

    def project_badge(self) -> Cell:
        """Tells an administrator that the bucket is in another project."""
        return Badge(f"project {self.project}") if self.visit.admin and not self.is_own else ""

    def database_notices(self) -> list[Block]:
        """Says which database instance has its backups in the bucket, if any."""
        if not self.settings.repository:
            return []
        backups = Link("Its backups", "/databases/backups", {"name": self.settings.repository, "project": self.project})
        text = "It holds the backups of a database instance, and goes when their retention has ended"
        return [Notice(text, details=[backups])]

    def user_button(self) -> list[Button]:
        """The button that creates a user for this bucket, if the visitor may."""
        return self.button(Action.PUT_BUCKET_POLICY, "/buckets/user") if self.is_own else []

    def may(self, action: Action, key: str = "") -> bool:
        return may(self.visit.who, action, Resource(self.settings, key.encode()), self.visit.backend.clock()).allowed

    def require(self, *actions: Action) -> Bucket:
        """Return the bucket if the visitor may do all of these. Raises Refused."""
        for action in actions:
            if not self.may(action):
                raise _lacking(action)
        return self

    def button(self, action: Action, path: str, label: str = "", *, primary: bool = False) -> list[Button]:
        """One button, or none if the visitor may not."""
        return [Button(path, self.query, label, primary)] if self.may(action) else []

    def tabs(self) -> list[Link]:
        allowed = [Link(text, path, self.query) for text, path, action in _TABS if self.may(action)]
        return [Link("Objects", "/buckets/browse", self.query), *allowed]

    def crumbs(self, key: str = "") -> list[Link]:
        """The way to the bucket, or to a folder or object in it."""
        links = [Link("Buckets", "/buckets")]
        if key:
            links.append(Link(self.name, "/buckets/browse", self.query))
        prefix = ""
        for folder in key.removesuffix("/").split("/")[:-1]:
            prefix += f"{folder}/"
            links.append(Link(folder or "/", "/buckets/browse", {**self.query, "key": prefix}))
        return links

    def page(self, blocks: Sequence[Block], buttons: Sequence[Button] = ()) -> Page:
        return Page(
            self.name,
            [*self.database_notices(), *blocks],
            subtitle=(self.project_badge(), f"s3://{self.name}"),
            buttons=buttons,
            crumbs=self.crumbs(),
            tabs=self.tabs(),
            styles=["buckets.css"],
        )

    async def post_to_swift(self, headers: Mapping[str, str]) -> None:
        """Change what S3 has no operation for: the quota and Swift's ACLs. Raises Refused."""
        visit, s3 = self.visit, client_of(self.visit)
        if not all(value.isprintable() for value in headers.values()):
            raise Refused("Remove the control characters.")
        token = visit.issue_token(visit.user, life_s=300)
        sent = {name.encode(): value.encode() for name, value in {**headers, "x-auth-token": token}.items()}
        target = f"/v1/{quote(self.settings.account)}/{quote(self.name)}".encode()
        request = Request("POST", target, sent, EMPTY_BODY, s3.address, s3.request_id, s3.scheme, s3.tls_version)
        response = await visit.shared(_Dialects).swift(request)
        if response.status >= 300:
            assert isinstance(response.body, bytes)
            raise Refused(response.body.decode(errors="replace").strip(), response.status)


async def bucket_of(visit: Visit, other: str = "") -> Bucket:
    """The visit's bucket or another. Raises S3Error, which tells administrators if another project has the name."""
    name = check_bucket((other or visit.exact("bucket")).encode())
    if bucket := await find_bucket(visit, name):
        return bucket
    owners = await projects_with_bucket(visit.backend.store, name) if visit.admin else []
    if others := [project for project in owners if project != visit.project]:
        raise S3Error("NoSuchBucket", f"This bucket is in project {others[0]}. Switch to that project to open it.")
    raise S3Error("NoSuchBucket", f"The bucket {name.decode()} does not exist. The page Buckets lists yours.")


async def find_bucket(visit: Visit, name: bytes) -> Bucket | None:
    """The bucket that S3 takes this name for: that of the visitor's project, else that of the name's owner."""
    store = visit.backend.store
    with suppress(NoSuchContainer, NoSuchAccount):
        return Bucket(visit, await store.settings(visit.user.account, name))
    with suppress(NoSuchContainer, NoSuchAccount):
        if owner := await BucketNames(store, store.now_us).owner(name):
            return Bucket(visit, await store.settings(owner, name))
    return None


async def admitted_bucket(visit: Visit, action: Action) -> Bucket:
    """The visit's bucket, after S3's own check, for a page that sends no S3 request. Raises Refused, S3Error."""
    bucket = await bucket_of(visit)
    place = bucket.settings.account, bucket.settings.container
    try:
        await authorization.authorize(visit.backend.store, visit.who, action, *place)
    except authorization.Refused:
        raise _lacking(action) from None
    return bucket


def _lacking(action: Action) -> Refused:
    return Refused(f"You lack the permission s3:{action.value} for this bucket.", 403)
