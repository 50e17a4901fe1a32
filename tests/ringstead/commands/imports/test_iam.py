"""The import of MinIO's users: repeated runs, conflicts, what can't be translated, and bad files."""

from __future__ import annotations

import json
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from proxy.identity.directory_store import read_directory
from proxy.identity.users import InvalidUser
from ringstead.commands.imports.iam.export import FILE_BYTES_MAX, read_export
from ringstead.commands.imports.iam.run import Choices, Report, import_iam
from ringstead.errors import RingsteadError, UsageError
from tests.proxy.iam.client import AWS, Caller, allow, deny, policy, trusting
from tests.proxy.iam.conftest import owner

__all__ = ["owner"]
SECRET = "secret of the old server"


def files_of(*statements: dict, users: tuple[str, ...] = ("ann",), **accounts: dict) -> dict:
    """An export whose users have one policy."""
    return {
        "policies": {"app": json.loads(policy(*statements or [allow("s3:*")]))},
        "users": {name: {"secretKey": SECRET, "status": "enabled"} for name in users},
        "svcaccts": accounts,
        "user_mappings": {name: {"policy": "app,removed"} for name in users},
        **{name: {} for name in ("groups", "group_mappings", "stsuser_mappings")},
    }


def account(*statements: dict, **more: object) -> dict:
    claims = {"sa-policy": "embedded-policy" if statements else "inherited-policy"}
    embedded = json.loads(policy(*statements)) if statements else None
    return {"parent": "ann", "secretKey": SECRET, "status": "on", "claims": claims, "sessionPolicy": embedded} | more


def pack(path: Path, files: dict, encoding: str = "utf-8") -> Path:
    with zipfile.ZipFile(path, "w") as archive:
        for name, content in files.items():
            archive.writestr(f"iam-assets/{name}.json", json.dumps(content).encode(encoding))
    return path


@pytest.fixture
async def run(owner: Caller, tmp_path: Path) -> Callable:
    async def run(files: dict, project: str = "main", **options) -> Report:
        export = read_export(pack(tmp_path / "iam.zip", files))
        return await import_iam(export, Choices(project, **options), owner.proxy.identity)

    return run


async def can(owner: Caller, key: str, method: str = "GET", path: str = "/bucket/a") -> bool:
    return await Caller(owner.proxy, key, SECRET).can(method, path)


async def test_later_runs_follow_minio(owner: Caller, run: Callable) -> None:
    """Rights, secrets and service accounts follow. A user goes only with --delete, and a policy in use stays."""
    first = files_of(users=("ann", "bob"), job=account())
    await run(first, dry_run=True)
    assert not (await read_directory(owner.proxy.store, "main")).etag
    await run(first)
    assert {one.outcome for one in (await run(first)).changes} == {"unchanged"}
    second = files_of(allow("s3:GetObject"))
    second["users"]["ann"]["secretKey"] = "a new secret"
    with pytest.raises(RingsteadError, match="lacks user bob"):
        await run(second)
    assert await can(owner, "job", "PUT")
    await run(second, delete=True)
    assert [await can(owner, key) for key in ("ann", "bob", "job")] == [False] * 3
    ann = Caller(owner.proxy, "ann", "a new secret")
    assert [await ann.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
    local = await owner.user("local")
    await owner("AttachUserPolicy", UserName="local", PolicyArn="arn:aws:iam::main:policy/app")
    await run(files_of(users=()) | {"policies": {}}, delete=True)
    assert await local.can("GET", "/bucket/a")


async def test_a_key_that_was_disabled_here_stays_so(owner: Caller, run: Callable) -> None:
    """Only --overwrite undoes a change that was made here. Until then, a run fails if MinIO changed the same user."""
    await run(files_of(job=account()))
    await owner("UpdateAccessKey", UserName="ann", AccessKeyId="ann", Status="Inactive")
    assert ("kept", "user", "ann") in (await run(files_of(job=account()))).changes
    assert (await run(files_of())).conflicts == ["user ann"]
    assert (await run(files_of(users=()), delete=True)).conflicts == ["user ann"]
    assert not await can(owner, "ann")
    await run(files_of(), overwrite=True)
    assert [await can(owner, key) for key in ("ann", "job")] == [True, False]


async def test_nothing_of_others_is_taken_over(owner: Caller, run: Callable) -> None:
    """Another project keeps its key, and namesakes here neither give nor get rights."""
    await owner.proxy.owner("other")
    await run(files_of(users=("bob",)), "other")
    await owner("CreatePolicy", PolicyName="app", PolicyDocument=policy(allow("*")))
    local = await owner.user("ann")
    files = files_of(allow("s3:PutObject", "bucket/${aws:username}/*"), users=("ann", "bob", "owner", "a/b", "jürgen"))
    assert list((await run(files, overwrite=True, delete=True)).left_out.values()) == [["bob"], ["jürgen"]]
    assert await owner.proxy.identity.owner_of_access_key("bob") == "other:bob"
    for key in ("ann", "owner", "a/b"):
        assert [await can(owner, key, "PUT", f"/bucket/{folder}/x") for folder in (key, "bob")] == [True, False]
    assert not await local.can("PUT", "/bucket/ann/x")


async def test_a_service_account_stays_within_its_policy(owner: Caller, run: Callable) -> None:
    """No right of its user, session, role or bucket policy widens it. Expired keys and those of unknown users don't work."""
    dead = {
        "expired": account(expiration="2020-01-01T00:00:00.123456789Z"),
        "orphan": account(parent="former-root"),
        "external": account(claims={"sa-policy": "inherited-policy", "ldapUser": "ann"}),
    }
    await run(files_of(job=account(allow("s3:GetObject")), **dead), root_user="root")
    assert [await can(owner, key) for key in dead] == [False] * 3
    await owner("AttachUserPolicy", UserName="ann", PolicyArn=AWS + "AdministratorAccess")
    public = policy(allow("s3:PutObject", "bucket/*", Principal="*"))
    assert await owner.can("PUT", "/bucket", query="policy", body=public.encode())
    job, role = Caller(owner.proxy, "job", SECRET), await owner.role("r", trusting("*"), allow("*"))
    for one in (job, await job.session("GetSessionToken")):
        assert [await one.can(method, "/bucket/a") for method in ("GET", "PUT")] == [True, False]
        assert await one.error("AssumeRole") == "AccessDenied"
        assert await one.error("CreateAccessKey") == await one.error("AssumeRole", **role) == "AccessDenied"


async def test_what_cannot_be_translated_refuses(owner: Caller, run: Callable) -> None:
    """Such an Allow allows nothing, such a Deny always holds, and both are reported."""
    for strange in (
        {"Condition": {"StringNotEquals": {"jwt:groups": "staff"}}},
        {"Condition": {"StringLike": {"aws:Referer": "*"}}},
        {"resource": "bucket/${jwt:sub}"},
    ):
        for statements in ([allow("s3:GetObject", **strange)], [allow("s3:*"), deny("s3:GetObject", **strange)]):
            report = await run(files_of(*statements, allow("s3:PutObject")))
            assert any("can't be translated" in reason for reason in report.warnings)
            assert [await can(owner, "ann", method) for method in ("GET", "PUT")] == [False, True]


async def test_negations_reach_no_further_than_in_minio(owner: Caller, run: Callable) -> None:
    """NotAction gives no right in IAM, and NotResource on a bucket's objects also leaves out the bucket."""
    await run(files_of({"Effect": "Allow", "NotAction": "s3:DeleteBucket", "NotResource": "arn:aws:s3:::bucket/*"}))
    requests = (("PUT", "/new"), ("PUT", "/new/a"), ("DELETE", "/new"), ("GET", "/bucket"), ("GET", "/bucket/a"))
    assert [await can(owner, "ann", *one) for one in requests] == [True, True, False, False, False]
    assert await Caller(owner.proxy, "ann", SECRET).error("CreateAccessKey") == "AccessDenied"


async def test_refusals_change_nothing(owner: Caller, run: Callable, monkeypatch: pytest.MonkeyPatch) -> None:
    """A wrong project or root user, too many users and an unfinished upgrade are refused before any write."""
    for files, options, message in (
        (files_of(), {"project": "mian"}, "no project mian"),
        (files_of(), {"root_user": "ann"}, "ordinary user"),
        (files_of(users=tuple(map(str, range(5001)))), {}, "at most 5,000"),
    ):
        with pytest.raises(RingsteadError, match=message):
            await run(files, **options)
    monkeypatch.setattr("proxy.identity.identity.has_format_3", lambda _: False)
    with pytest.raises(InvalidUser, match="upgrade finish"):
        await run(files_of())
    assert not (await read_directory(owner.proxy.store, "main")).etag


def test_files_as_people_save_them(tmp_path: Path) -> None:
    """Edited and unpacked exports are read alike. Incomplete, damaged and huge ones are refused."""
    path, files = tmp_path / "iam.zip", files_of(job=account(allow("s3:*")))
    expected = read_export(pack(path, files))
    for encoding in ("utf-8-sig", "utf-16"):
        assert read_export(pack(path, files, encoding)) == expected
    with zipfile.ZipFile(path) as archive:
        archive.extractall(tmp_path)
    assert read_export(tmp_path) == expected
    for bad, message in (
        ({name: files[name] for name in files if name != "group_mappings"}, "has no group_mappings"),
        (files_of(allow("s3:*", Unless="x")), "unknown format"),
        (files_of(job=account(status="paused")), "unknown format"),
        (files | {"users": " " * FILE_BYTES_MAX}, "larger than"),
    ):
        with pytest.raises(UsageError, match=message):
            read_export(pack(path, bad))
    path.write_bytes(path.read_bytes()[:100])
    with pytest.raises(UsageError, match="not a ZIP archive"):
        read_export(path)


async def test_a_user_who_was_deleted_here_stays_so(owner: Caller, run: Callable) -> None:
    """Runs warn until --overwrite, also after an export without the user. One whom the import deleted may return."""
    files = files_of(users=("ann", "bob"))
    await run(files)
    await owner("DeleteAccessKey", UserName="ann", AccessKeyId="ann")
    await owner("DetachUserPolicy", UserName="ann", PolicyArn="arn:aws:iam::main:policy/app")
    await owner("DeleteUser", UserName="ann")
    await run(files_of(users=()), delete=True)
    for _ in range(2):
        report = await run(files)
        assert [names for reason, names in report.warnings.items() if "deleted here" in reason] == [["user ann"]]
        assert not report.left_out
        assert [await can(owner, key) for key in ("ann", "bob")] == [False, True]
    await run(files, overwrite=True)
    assert await can(owner, "ann")
