"""The steps of docs/operation/site-loss.md on two real clusters with simulated pools."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from proxy.s3.settings import S3Settings
from proxy.store.model import PutObjectRequest
from proxy.store.streams import BytesBody
from ringstead.commands.cluster.remotes import with_sites
from ringstead.services.controller.buckets.client import Apis
from ringstead.services.controller.buckets.service import StoreBuckets
from ringstead.services.controller.repositories.service import StoreRepositories
from scheduler.records.applications.databases import RepositoryDescription, RepositoryRecord
from tests.support.cluster import TestCluster
from tests.support.operator import Operator
from tests.support.repositories import BUCKET, ID, LEASE
from tests.support.sizes import full_size_only
from tests.support.two_sites import add_remote, destroy, s3_of
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow]

SMALL = ("--zones", "1", "--devices-per-zone", "1", "--workers", "1")
ENCRYPTED = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}


@pytest.fixture
def sites(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[Operator]]:
    clusters = [TestCluster(tmp_path_factory.mktemp("site") / "data", *SMALL, xen=True) for _ in "ab"]
    try:
        with ThreadPoolExecutor() as threads:
            list(threads.map(TestCluster.start, clusters))
        yield [Operator(cluster) for cluster in clusters]
    finally:
        for cluster in clusters:
            cluster.kill_all()


def await_hosts(site: Operator) -> None:
    until(lambda: '"up"' in site.attempt("host list --json").out, site.cluster.logs)


def disk_of(site: Operator) -> Path:
    """The file behind the root disk of the only server, which no other disk equals in size."""
    (path,) = (path for path in site.cluster.data.rglob("*.raw") if path.stat().st_size == 8 << 20)
    return path


def write_disk(site: Operator, seed: int) -> bytes:
    """As the guest would; all that the disk holds then."""
    with disk_of(site).open("r+b") as file:
        file.seek(5 << 20)
        file.write(random.Random(seed).randbytes(100_000))
    return disk_of(site).read_bytes()


def versions(site: Operator, bucket: str) -> dict[tuple[str, str], bytes]:
    s3 = s3_of(site)
    rows = [(row["Key"], row["VersionId"]) for row in s3.list_object_versions(Bucket=bucket).get("Versions", ())]
    return {(key, one): s3.get_object(Bucket=bucket, Key=key, VersionId=one)["Body"].read() for key, one in rows}


def files_with(site: Operator, texts: list[bytes]) -> list[Path]:
    """The files of its devices that have one of these texts."""
    files = [path for path in (site.cluster.data / "devices").rglob("*") if path.is_file()]
    assert files
    return [path for path in files if any(map(path.read_bytes().__contains__, texts))]


def states(site: Operator, line: str, code: int = 0) -> dict[str, str]:
    answer = site.attempt(f"backup {line} --json")
    assert answer.code == code, answer
    return {row["name"]: row["state"] for row in json.loads(answer.out)}


def test_buckets_and_servers_outlive_their_site(sites: list[Operator], tmp_path: Path) -> None:
    """They come back byte for byte at the other site, and again at the first once it is rebuilt on empty disks."""
    a, b = sites
    a("key encrypt-all on")
    key_file = prepare(a, b, tmp_path)
    disk = make_backups(a, b)
    photos = versions(a, "photos")
    planted = [disk[:100], disk[5 << 20 :][:100], *(body[:100] for body in photos.values())]
    assert files_with(a, planted) == files_with(b, planted) == []
    a(f"backup cluster {tmp_path}/a.tgz")
    destroy(a)

    assert len(photos) == 3
    assert versions(b, "photos") == photos
    vault = versions(b, "vault")
    check_refusals(b, key_file)
    fail_over(b, key_file)
    assert disk_of(b).read_bytes() == disk
    disk = write_disk(b, 9)
    s3_of(b).put_object(Bucket="photos", Key="meanwhile", Body=b"written at b")
    photos = versions(b, "photos")

    rebuild(a, tmp_path / "a.tgz")
    assert a.json("key encrypt-all") == {"encrypt_all": True}
    go_back(a, b, tmp_path)
    assert disk_of(a).read_bytes() == disk
    assert versions(a, "photos") == versions(b, "photos")
    assert versions(a, "photos").items() > photos.items()
    assert versions(b, "vault") == vault


def saved_key(output: str, file: Path) -> Path:
    file.write_text(re.search(r"RK1\S+", output)[0])
    return file


def prepare(a: Operator, b: Operator, folder: Path) -> Path:
    """Returns the file with the recovery key that the replication has printed."""
    await_hosts(a)
    assert a.json("backup encrypt --dry-run") == {"encrypted": True, "key_id": None, "recovery_key_id": None}
    add_remote(a, "site-b", b)
    assert a.json("backup replicate") == []
    assert "--create" in a.attempt("backup replicate --to site-b/vault").error
    assert "key recovery create" in a.attempt("backup replicate --to site-b/vault --create --json").error
    key_file = saved_key(a("backup replicate --to site-b/vault --create"), folder / "key-of-a")
    (link,) = a.json("backup replicate --to site-b/vault --deletions all --limit 500MB/s")
    assert (link["bytes_per_s"], link["rules"][0]["deletions"]) == (500_000_000, True)
    s3_of(b).put_bucket_encryption(Bucket="vault", ServerSideEncryptionConfiguration=ENCRYPTED)
    s3 = s3_of(a)
    s3.create_bucket(Bucket="photos", ObjectLockEnabledForBucket=True)
    a("bucket replicate photos --to site-b/photos --create --deletions all")
    for seed, key in enumerate(("cat", "cat", "dog")):
        s3.put_object(Bucket="photos", Key=key, Body=random.Random(seed).randbytes(300_000))
    for project in ("shop", "gone"):
        a(f"project add {project}")
        a(f"remote allow site-b {project}")
    a("project remove gone")
    a("project add gone")
    assert a.json("remote list")[0]["projects"] == ["shop"]
    (folder / "disk.raw").write_bytes(random.Random(1).randbytes(3_000_000))
    a(f"image create debian {folder}/disk.raw --project shop")
    a("flavor create mini --memory 256M --vcpus 1 --disk 8M")
    a.do("server create web --flavor mini --image debian --project shop")
    return key_file


def make_backups(a: Operator, b: Operator) -> bytes:
    """Only `mon` and `tue` are whole at the other site. Returns the disk as `tue` has it."""
    disks = {}
    for seed, name in enumerate(("mon", "tue", "wed", "thu")):
        disks[name] = write_disk(a, seed)
        a.do(f"backup create web --name {name} --lock {'1d' if name == 'mon' else '0'} --project shop")
    a.do("backup replicate", "bucket replicate photos")
    assert "4 of this cluster's 4 backups" in a("backup compare --verify")
    assert a.json("backup compare --objects")["counts"] == {"same": len(versions(b, "vault"))}
    assert "the keys of the encrypted objects and server backups have no backup" in a("status --strict")
    assert "paused" in a("backup replicate --pause")
    s3 = s3_of(b)
    for name in ("thu", "wed"):
        backup = a.json(f"backup show {name} --project shop")
        assert backup["encrypted"]
        own = {pair: len(body) for pair, body in versions(b, "vault").items() if f"/{backup['id']}/" in pair[0]}
        key, version_id = max(own, key=own.get)  # its patch
        s3.delete_object(Bucket="vault", Key=key, VersionId=version_id)
    s3.put_object(Bucket="vault", Key=key, Body=b"junk")
    expected = {"mon": "complete", "tue": "complete", "wed": "damaged", "thu": "incomplete"}
    assert states(a, "compare --verify", 1) == expected
    return disks["tue"]


def check_refusals(b: Operator, key_file: Path) -> None:
    assert set(states(b, "recover --from vault --dry-run", 1).values()) == {"no key"}
    assert "needs the recovery key" in b.attempt("backup recover --from vault --dry-run --of web").error
    with_key = f"--recovery-key-file {key_file}"
    for line, reason in (
        ("--from vault", "say who gets"),
        ("--from vault --same-projects", "no project 'shop'"),
        ("--from vault --into-project typo", "no project 'typo'"),
        ("--from vault --dry-run --of web --of typo", "no backup of 'typo'"),
        ("--from photos --dry-run", "has no backups"),
        ("--from typo --dry-run", "no bucket typo"),
        ("--from typo/vault --dry-run", "no remote 'typo'"),
        ("--from s3://vault --dry-run", "names no bucket"),
    ):
        answer = b.attempt(f"backup recover {line} {with_key}")
        assert (answer.code, reason in answer.error) == (2, True), answer
    assert states(b, f"recover --from vault --dry-run --backup mon {with_key}") == {"mon": "complete"}
    assert b.json("backup list") == []


def fail_over(b: Operator, key_file: Path) -> None:
    """Only the first recovery needs the key."""
    b("project add shop")
    await_hosts(b)
    skipped = {"thu": "incomplete", "wed": "failed"}
    assert states(b, f"recover --from vault --same-projects --of web --newest --recovery-key-file {key_file}", 1) == {
        **skipped,
        "tue": "recovered",
    }
    assert states(b, "recover --from vault --same-projects", 1) == {
        **skipped,
        "tue": "already here",
        "mon": "recovered",
    }
    b.do(*(f"backup delete {name} --project shop" for name in ("mon", "wed")))
    b.do("backup restore tue --new-server web --project shop")


def rebuild(a: Operator, file: Path) -> None:
    a(f"restore {file} --only files --yes")
    a.cluster.start()
    line = f"restore {file} --only users --only buckets --replace --yes"
    until(lambda: a.attempt(line).code == 0, a.cluster.logs)
    assert "Nothing is missing" in a(line)
    assert a.json("remote list")[0]["projects"] == ["shop"]
    (link,) = a.json("backup replicate")
    assert (link["state"], link["rules"][0]["deletions"]) == ("paused", False)
    s3_of(a).put_object(Bucket="photos", Key="rebuilt", Body=b"written at a")


def go_back(a: Operator, b: Operator, folder: Path) -> None:
    add_remote(b, "site-a", a)
    key_file = saved_key(b("backup replicate --to site-a/from-b --create"), folder / "key-of-b")
    b("bucket replicate photos --to site-a/photos")
    b.do("backup create web --name last --project shop")
    await_hosts(a)
    assert states(a, "recover --from site-b/vault --into-project shop --backup mon") == {"mon": "recovered"}
    a.do("bucket replicate photos")
    b.do("backup replicate", "bucket replicate photos")
    assert states(a, f"recover --from from-b --same-projects --backup last --recovery-key-file {key_file}") == {
        "last": "recovered"
    }
    a.do("backup restore last --new-server web --project shop")
    check_new_keys(b)
    assert "the copies there stay" in a("backup replicate --stop")


def check_new_keys(b: Operator) -> None:
    """`compare` fails until the target has the keys for a new recovery key."""
    before = b.json("backup encrypt --dry-run")
    b("backup replicate --pause")
    assert "backup encrypt --new-key" in b("key recovery create --replace")
    after = b.json("backup encrypt --new-key")
    assert after["key_id"] != before["key_id"]
    assert after["recovery_key_id"] != before["recovery_key_id"]
    assert set(states(b, "compare", 1).values()) == {"no key"}
    b.do("backup replicate --resume")
    assert set(states(b, "compare").values()) == {"complete"}
    assert "lacks a key" not in b("status --strict")


@full_size_only
def test_the_backups_of_a_database_reach_the_other_site(sites: list[Operator]) -> None:
    """`database replicate --wait` returns once the moments are restorable there."""
    a, b = sites

    def in_store(site: Operator, work):
        async def run(found):
            buckets = StoreBuckets(found.store, b"", pytest.fail, list)
            buckets.apis = Apis(found.store, b"", S3Settings(), str, lambda _: None)
            return await work(StoreRepositories(buckets), found.store)

        return with_sites(site.cluster.data, None, run)

    async def create(repositories, store) -> None:
        description = RepositoryDescription(instance_id=ID, name="shop", retention_days=7)
        await repositories.put(RepositoryRecord(ID, "shop", "default", BUCKET, description), LEASE)
        await store.put_object("AUTH_default", BUCKET.encode(), b"repo/moment", BytesBody(b"5"), PutObjectRequest())

    add_remote(a, "site-b", b)
    assert "not replicated" in a("database replicate")
    for line, problem in (("--to x", "no remote"), ("--to site-b/x", "only a remote"), ("--project x", "no project")):
        assert problem in a.attempt(f"database replicate {line}").error
    assert "will be replicated to site-b" in a("database replicate --to site-b")
    in_store(a, create)
    assert [link["state"] for link in a.json("database replicate --wait")] == ["in sync"]
    (found,) = in_store(b, lambda repositories, _: repositories.find(""))
    assert (found.is_replica, found.latest_s) == (True, 5)
    assert "not replicated" in a("database replicate --stop")
