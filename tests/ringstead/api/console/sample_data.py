"""What the screenshots show: about ten of each thing, then ten thousand of those that grow so far."""

from __future__ import annotations

import random
import shlex
import time
import uuid
from dataclasses import replace

import boto3
import trio
from click.testing import CliRunner

from proxy.audit.log import AuditEntry, AuditLog
from proxy.concurrency import for_each
from proxy.identity.identity import Identity
from proxy.identity.members import Members
from proxy.identity.registry import Project
from proxy.identity.users import User, UserRecord
from proxy.store.model import PutObjectRequest
from proxy.store.streams import BytesBody
from ringstead.cli import cli
from ringstead.commands.access import Target, open_identity, run_command
from scheduler.records import store
from scheduler.records.schema import open_database, sqlite_url
from scheduler.records.types import ServerRecord, ServerState, VolumeRecord, VolumeState
from tests.ringstead.api.console.browser import ODD_NAME
from tests.support.cluster import TestCluster

MANY = 10_000
BUCKET = "assets"
BUCKETS = (BUCKET, "backups", "builds", "datasets", "invoices", "logs", "mail", "photos", "terraform", "website")
KEYS = (
    "brand/logo.svg", "campaigns/spring.pdf", "fonts/text.woff2", "videos/tour.mp4", "annual-report.pdf",
    "catalogue.json", "customers.csv", "press-kit.zip", "price-list.xlsx", "readme.txt",
)  # fmt: skip
PEOPLE = ("amara", "bjorn", "chen", "dalia", "emeka", "farid", "greta", "hana", "ivan")
SERVERS = ("api-1", "api-2", "build", "cache", "db-1", "db-2", "mail", "web-1", "web-2", "web-3")


def s3_of(cluster: TestCluster):
    keys = {name: cluster.credentials[name.upper()] for name in ("aws_access_key_id", "aws_secret_access_key")}
    return boto3.client("s3", endpoint_url=cluster.endpoint, region_name="us-east-1", **keys)


def add_ten(cluster: TestCluster) -> None:
    """As a user would: with commands and an S3 client."""

    def run(line: str) -> None:
        result = CliRunner().invoke(cli, [*shlex.split(line), "--data", str(cluster.data)])
        assert result.exit_code == 0, (line, result.output, result.exception)

    s3, chance = s3_of(cluster), random.Random(1)
    for bucket in BUCKETS:
        s3.create_bucket(Bucket=bucket)
    image = cluster.data.parent / "debian.raw"
    image.write_bytes(bytes(1 << 20))
    run(f"image create debian-12 {image}")
    run("network create lan --vlan 100 --subnet 10.0.0.0/24 --project admin")
    run("security-group create web --project admin")
    for index, (server, key) in enumerate(zip(SERVERS, KEYS, strict=True)):
        options = f"--flavor {'large' if server.startswith('db') else 'medium'} --zone z{index % 3 + 1}"
        run(f"server create {server} {options} --image debian-12 --network lan --project admin --wait")
        run(f"volume create {server}-data --size 64M --near {server} --project admin --wait")
        for bucket in BUCKETS[: chance.randrange(2, 11)]:
            s3.put_object(Bucket=bucket, Key=key, Body=b"sample\n" * chance.randrange(200_000))
            s3.get_object(Bucket=BUCKET, Key=chance.choice(KEYS[: index + 1]))["Body"].read()
    run("backup create --volume db-1-data --name before-upgrade --project admin --wait")
    for index, name in enumerate(PEOPLE):
        run(f"user add {name} --project {('shop', 'research', 'office')[index % 3]} --email {name}@example.com")


def add_awkward(cluster: TestCluster) -> None:
    """Names that are long, or full of markup and control characters."""
    for key in (f"!{ODD_NAME}\t\n.txt", "W" * 300):
        s3_of(cluster).put_object(Bucket=BUCKET, Key=key, Body=ODD_NAME.encode())

    async def add() -> None:
        async with open_identity(Target(cluster.data).settings()) as identity:
            await identity.add_user("A" * 120, "W" * 120, email=ODD_NAME)
            await Members(identity).create_group("W" * 60, ODD_NAME)

    run_command(add)


def add_many_objects(cluster: TestCluster) -> None:
    async def add() -> None:
        async with open_identity(Target(cluster.data).settings()) as identity:

            async def put(name: bytes) -> None:
                await identity.store.put_object(
                    "AUTH_admin", BUCKET.encode(), name, BytesBody(name), PutObjectRequest()
                )

            await for_each((b"scan-%d.tif" % number for number in range(MANY)), put, 64)

    s3_of(cluster).create_bucket(Bucket=BUCKET)
    run_command(add)


def add_many(cluster: TestCluster) -> None:
    """Objects, users, projects, audit entries, servers and volumes. The last two are records that no pool has."""

    async def add_some(identity: Identity, numbers: range) -> None:
        audit = AuditLog(identity.store)
        for number in numbers:
            user = User("shop", f"user-{number}", created_us=time.time_ns() // 1000, stamp=identity.new_stamp())
            await identity.users.create(UserRecord(user, (), b"", b""))
            who = {"user": user.full_name, "project": "shop", "client": "192.0.2.1"}
            await audit.record(AuditEntry(time_s=time.time(), action="session", target="", status=200, **who))

    async def add() -> None:
        projects = {f"team-{number}": Project(f"team-{number}") for number in range(MANY)}
        async with open_identity(Target(cluster.data).settings()) as identity, trio.open_nursery() as nursery:
            await identity.change_registry(lambda old: replace(old, projects={**old.projects, **projects}))
            for first in range(64):
                nursery.start_soon(add_some, identity, range(first, MANY, 64))

    add_many_objects(cluster)
    run_command(add)
    engine = open_database(sqlite_url(cluster.data / "scheduler" / "controller.db"))
    with engine.begin() as connection:
        for number in range(MANY):
            server, disk, volume = (str(uuid.uuid4()) for _ in range(3))
            sizes = (1024, 1, 10 << 30, disk, "small")
            store.add(
                connection, ServerRecord(server, f"worker-{number}", "admin", ServerState.ERROR, *sizes, time.time())
            )
            store.add(
                connection, VolumeRecord(volume, f"work-{number}", "admin", VolumeState.ERROR, 1 << 30, time.time())
            )
    engine.dispose()
