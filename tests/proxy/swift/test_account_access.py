"""Account ACLs, Keystone's forms and the roles guest, service and ResellerAdmin: what the differential test can't show."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from proxy.access.account_acl import ACCOUNT_ACL_BYTES_MAX
from proxy.access.authorization import Action, Refused, Resource, Who, authorize, may
from proxy.identity.members import Members
from proxy.identity.profiles import ProjectRole
from proxy.identity.projects import Projects
from proxy.identity.registry import Project
from proxy.identity.user_store import UserStore
from proxy.identity.users import Conflict, IamPrincipal, InvalidUser, User, UserRecord
from proxy.s3.access import BucketAccess
from proxy.s3.errors import S3Error
from proxy.s3.grants import grants
from proxy.store.bucket_names import BucketNames
from proxy.store.bucket_settings.grants import FULL_CONTROL, Grant
from proxy.store.bucket_settings.settings import POLICY, PUBLIC_ACCESS_BLOCK, READ_ACL, ContainerSettings
from proxy.store.listings.accounts import ACCOUNT_ACL
from proxy.store.model import Unavailable
from ringstead.api.core import rights
from tests.proxy.swift.conftest import Cloud

SCIENCE = "/v1/AUTH_science"
BOB = User("art", "bob")
GUEST = User("science", "eve", guest=True)


def policy(effect: str, principal: str) -> str:
    statement = {"Effect": effect, "Principal": {"AWS": principal}, "Action": "s3:GetObject"}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement | {"Resource": "arn:aws:s3:::c/*"}]})


def reads(user: User, account: str = "AUTH_science", account_acl: str = "", **settings) -> bool:
    resource = Resource(ContainerSettings(account, b"c", **settings), b"o", account_acl=account_acl)
    return may(Who(user), Action.GET_OBJECT, resource).allowed


async def share(cloud: Cloud, level: str) -> None:
    acl = json.dumps({level: ["art:bob"]})
    assert (await cloud.ask("POST", SCIENCE, x_account_access_control=acl)).status == 204


async def add(cloud: Cloud, project: str, name: str, role: ProjectRole) -> None:
    """A user with only this role, logged in."""
    user = User(project, name, stamp=b"12345678")
    await UserStore(cloud.store).create(UserRecord(user, (), b"", b""))
    members = Members(cloud.identity)
    await members.set_user_role(user.full_name, project, role, present=True)
    await members.set_user_role(user.full_name, project, ProjectRole.MEMBER, present=False)
    cloud.tokens[name] = cloud.identity.issue_token(user)[0]


@pytest.mark.parametrize(
    ("acl", "granted"),
    [
        *((acl, True) for acl in ("lab:art:bob", "*:art:bob", "lab:*", "art:bob", "*:bob", "lab%3Aart%3Abob")),
        *((acl, False) for acl in ("art:art:bob", "lab:bob", "art:*", "lab:lab:bob", "member", "*:lab:bob")),
    ],
)
def test_keystones_ids(acl: str, granted: bool) -> None:
    """The project is the token's, and the user's ID is the same in every project."""
    assert reads(replace(BOB, project="lab"), read_acl=acl) is granted


def test_a_user_without_a_home_project_goes_by_name() -> None:
    """Keystone's PROJECT_NAME:USER_NAME holds in the default domain only."""
    assert reads(User("lab", "carol", home="@default"), read_acl="lab:carol")
    assert not reads(User("lab", "carol", home="@ldap"), read_acl="lab:carol")


def test_roles_count_in_their_own_project() -> None:
    """In any case of letters, and in the service account too."""
    assert reads(GUEST, read_acl="Guest")
    assert not reads(GUEST, read_acl="member")
    assert not reads(GUEST, "AUTH_art", read_acl="guest")
    assert reads(BOB, "SERVICE_art", read_acl="reader")


def test_s3_shows_keystones_ids_as_the_user() -> None:
    """GetBucketAcl has the user's canonical id."""
    assert [grant.grantee for grant in grants({READ_ACL: "lab:art:bob,*:art:bob"})] == [BOB.id]


def test_s3_shows_percent_encoded_grants() -> None:
    """An audit by GetBucketAcl looks for the group of all users, and needs a document that it can parse."""
    assert [grant.grantee for grant in grants({READ_ACL: "a%00"})] == ["a%00"]
    assert grants({READ_ACL: "*%3A*"}) == grants({READ_ACL: "*:*"})


def test_a_guest_gets_nothing_for_belonging_to_the_project() -> None:
    """Not by S3's grants, policies or the cloud's rights; a Deny for the project holds all the same."""
    assert not reads(GUEST, policy=policy("Allow", "science"))
    assert reads(GUEST, policy=policy("Allow", "arn:aws:iam::science:user/eve"))
    assert not reads(GUEST, policy=policy("Deny", "science"), read_acl="science:eve")
    settings = ContainerSettings("AUTH_science", b"c", grants=(Grant("science", FULL_CONTROL),))
    assert not may(Who(GUEST), Action.LIST_BUCKET, Resource(settings)).allowed
    assert not rights.is_reader(GUEST)
    assert replace(GUEST, limits=None).limits is not None  # IAM and STS refuse restricted keys


def test_an_account_acl_yields_to_policies_and_roles() -> None:
    """A Deny and the role reader hold against its admins, and IAM users need their own project's consent."""
    acl = json.dumps({"admin": ["art", "science", "science:app"]})
    assert reads(BOB, account_acl=acl)
    assert not reads(BOB, account_acl=acl, policy=policy("Deny", "art"))
    resource = Resource(ContainerSettings("AUTH_science", b"c"), b"o", account_acl=acl)
    assert not may(Who(replace(BOB, reader=True)), Action.PUT_OBJECT, resource).allowed
    for project, name, granted in (("art", "app", False), ("science", "other", False), ("science", "app", True)):
        iam = IamPrincipal(f"arn:aws:iam::{project}:user/{name}", "ID")
        assert reads(User(project, name, iam=iam), account_acl=acl) is granted
    assert not reads(BOB, account_acl='{"admin": "art"}')


async def test_s3_follows_an_account_acl(cloud: Cloud) -> None:
    """Each level in S3's actions. A change holds at once, also one that another proxy makes."""
    names = BucketNames(cloud.store, cloud.store.now_us)
    await names.claim(b"c", "AUTH_science")
    actions = (Action.LIST_BUCKET, Action.PUT_OBJECT, Action.PUT_BUCKET_ACL)

    async def allowed(action: Action) -> bool:
        try:
            await BucketAccess(cloud.store, names).admit(Who(BOB), action, b"c")
        except S3Error:
            return False
        return True

    for count, level in ((1, "read-only"), (3, "admin"), (2, "read-write"), (0, "")):
        await cloud.store.update_account("AUTH_science", {ACCOUNT_ACL: level and json.dumps({level: ["art"]})})
        assert [await allowed(action) for action in actions] == [index < count for index in range(3)]


async def test_only_grantees_depend_on_reading_the_acl(cloud: Cloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """Without a majority of the account's devices they are told to retry, and the owner goes on."""
    await share(cloud, "admin")
    await cloud.put("c/o")
    assert (await cloud.ask("GET", "c/o", by="bob")).status == 200

    async def unavailable(*_: object) -> None:
        raise Unavailable("too few devices")

    monkeypatch.setattr(type(cloud.store.account_acl.__self__), "account_metadata", unavailable)
    assert (await cloud.ask("GET", "c/o", by="bob")).status == 503
    assert (await cloud.ask("GET", "c/o")).status == 200


async def test_a_writer_removes_no_privileged_header(cloud: Cloud) -> None:
    """X-Remove-… is dropped like the header itself."""
    await share(cloud, "read-write")
    await cloud.ask("POST", "c", x_container_read="lab", x_container_meta_temp_url_key="key")
    removals = {"x_remove_container_read": "x", "x_remove_container_meta_temp_url_key": "x"}
    assert (await cloud.ask("POST", "c", by="bob", **removals)).status == 204
    headers = (await cloud.ask("HEAD", "c")).headers
    assert (headers["x-container-read"], headers["x-container-meta-temp-url-key"]) == ("lab", "key")


async def test_percent_encoding_is_no_way_around_the_public_access_block(cloud: Cloud) -> None:
    """`*%3A*` is as public as `*:*`."""
    await cloud.ask("POST", "c", x_container_read="*%3A*")
    await cloud.store.update_container("AUTH_science", b"c", {PUBLIC_ACCESS_BLOCK: "1100", POLICY: ""})
    with pytest.raises(Refused):
        await authorize(cloud.store, Who(BOB), Action.LIST_BUCKET, "AUTH_science", b"c")
    assert (await cloud.ask("POST", "c", x_container_write="*%3A*")).status == 403


@pytest.mark.parametrize("acl", ["[" * 8000, json.dumps({"admin": ["x" * ACCOUNT_ACL_BYTES_MAX]}), b"\xff"])
async def test_account_acls_beyond_the_limits(cloud: Cloud, acl: str | bytes) -> None:
    """Deep nesting, too many bytes and bytes that are no text get 400."""
    assert (await cloud.ask("POST", SCIENCE, x_account_access_control=acl)).status == 400


async def test_nothing_is_stored_that_the_last_release_would_misread(
    cloud: Cloud, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Before data format 3 an account ACL can only be cleared, and the new roles can't be given."""
    monkeypatch.setattr("proxy.store.data_format.PROTOCOL_OF_FRAGMENTS", 1000)
    refused = await cloud.ask("POST", SCIENCE, x_account_access_control='{"admin": ["art"]}')
    assert (refused.status, b"upgrade finish" in refused.body) == (400, True)
    assert (await cloud.ask("POST", SCIENCE, x_account_access_control="{}")).status == 204
    for role in (ProjectRole.GUEST, ProjectRole.SERVICE, ProjectRole.RESELLER_ADMIN):
        with pytest.raises(InvalidUser, match="upgrade finish"):
            await Members(cloud.identity).set_user_role("art:bob", "art", role, present=True)


async def test_a_reseller_administers_only_the_object_store(cloud: Cloud) -> None:
    """Accounts and their quotas, but not the store's own account, nor the cloud."""
    await add(cloud, "billing", "rita", ProjectRole("reselleradmin"))
    assert (await cloud.ask("POST", SCIENCE, by="rita", x_account_quota_bytes="5")).status == 204
    assert (await cloud.ask("PUT", "/v1/AUTH_new", by="rita")).status == 201
    assert (await cloud.ask("GET", "/v1/.ringstead", by="rita")).status == 403
    assert not rights.caller_of(await cloud.identity.by_token(cloud.tokens["rita"])).admin


async def test_a_service_account_lasts_as_long_as_its_project(cloud: Cloud) -> None:
    """Its containers keep the project from being deleted, and a later project of that name inherits no ACL."""
    await add(cloud, "images", "glance", ProjectRole.SERVICE)
    both, account = {"by": "bob", "x_service_token": cloud.tokens["glance"]}, "/v1/SERVICE_art"
    assert (await cloud.ask("PUT", f"{account}/c", **both)).status == 201
    assert (await cloud.ask("POST", account, x_account_access_control='{"admin": ["science"]}', **both)).status == 204
    assert (await cloud.ask("GET", account, by="bob", x_service_token=cloud.tokens["ada"])).status == 403
    with pytest.raises(Conflict, match="SERVICE_art"):
        await Projects(cloud.identity).delete("art")
    assert (await cloud.ask("DELETE", f"{account}/c")).status == 204
    await Projects(cloud.identity).delete("art")
    assert (await cloud.ask("GET", account)).status == 403


async def test_an_account_names_its_domain(cloud: Cloud) -> None:
    """Unless that is the default domain."""
    projects, header = Projects(cloud.identity), "x-account-project-domain-id"
    domain = await projects.create_domain("campus")
    await projects.create(Project("physics", domain=domain.id))
    await add(cloud, "physics", "lise", ProjectRole.ADMIN)
    for method in ("GET", "HEAD"):
        assert (await cloud.ask(method, "/v1/AUTH_physics", by="lise")).headers[header] == domain.id
        assert header not in (await cloud.ask(method, SCIENCE)).headers
