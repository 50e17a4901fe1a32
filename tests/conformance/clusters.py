"""Clusters and users as the suite expects them, and its configuration files."""

from __future__ import annotations

from configparser import RawConfigParser
from pathlib import Path

import boto3

from proxy.identity.identity import Identity
from ringstead.commands.identities import with_identity
from tests.support.cluster import TestCluster

DAY_S = 10
"""The suite's default for `lc_debug_interval`."""
IAM_PATH = "/s3-tests.invalid/"
"""Tests build an issuer's URL from it, and only register that. Nothing is fetched."""
REAL_DAYS = {"proxy-1": [f'oidc_issuers = ["http:/{IAM_PATH}example.com"]']}
SHORT_DAYS = {
    "proxy-1": [f"lifecycle_day_s = {DAY_S}", "lifecycle_archives_small_objects = true"],
    "daemons": [f"lifecycle_day_s = {DAY_S}", "lifecycle_interval_s = 1"],
}
SECTIONS = ("s3 main", "s3 alt", "s3 tenant", "iam", "iam root", "iam alt root")
CLASSES = {"GLACIER": ("--ec", "2+1"), "DEEP_ARCHIVE": ("--replicas", "2")}
Users = dict[str, dict[str, str]]
"""By section of the configuration."""
NOBODY: Users = {
    section: dict.fromkeys(("access_key", "secret_key", "display_name", "user_id", "email"), "") for section in SECTIONS
}
"""Enough to list the tests."""


def prepare(cluster: TestCluster, *, short_days: bool) -> None:
    """Start a cluster, with the keys and storage classes that tests name."""
    cluster.start()
    cluster.stop()
    for service, lines in (SHORT_DAYS if short_days else REAL_DAYS).items():
        with (cluster.data / f"config/{service}.toml").open("a") as file:
            print(*lines, sep="\n", file=file)
    cluster.start()
    cluster.ringstead("user", "add", "s3tenant1:owner")
    for name in ("testkey-1", "testkey-2"):
        cluster.ringstead("key", "create", name)
    for index, (name, layout) in enumerate(CLASSES.items()):
        cluster.ringstead("storage-policy", "create", f"class-{index}", *layout, "--storage-class", name)


def add_users(cluster: TestCluster, suffix: str) -> Users:
    """A new project with an owner for each section."""

    async def add(identity: Identity) -> Users:
        users = {}
        for section in SECTIONS:
            name = f"{section.replace(' ', '-')}-{suffix}"
            made = await identity.add_user(name, name, email=f"{name}@example.com")
            users[section] = {
                "access_key": made.access_key,
                "secret_key": made.secret_key,
                "display_name": name,
                "email": made.user.email,
                "user_id": name if section.endswith("root") else made.user.id,  # for a root user, the account's id
            }
        return users

    return with_identity(cluster.data, None, add)


def with_iam_user(cluster: TestCluster, users: Users) -> Users:
    """The IAM tests attach policies to `[s3 alt]`, so it must be an IAM user in the project of `[iam]`."""
    owner = boto3.Session(users["iam"]["access_key"], users["iam"]["secret_key"], region_name="us-east-1")
    iam = owner.client("iam", endpoint_url=cluster.endpoint)
    iam.create_user(UserName="alt")
    # In Ceph, every user has these rights. A group gives them, because tests count the user's own policies.
    iam.create_group(GroupName="users")
    iam.add_user_to_group(GroupName="users", UserName="alt")
    iam.attach_group_policy(GroupName="users", PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
    key = iam.create_access_key(UserName="alt")["AccessKey"]
    alt = {"user_id": "alt", "access_key": key["AccessKeyId"], "secret_key": key["SecretAccessKey"]}
    return users | {"s3 alt": users["s3 alt"] | alt}


def write_configuration(path: Path, port: int, users: Users, *, classes: bool) -> Path:
    """With `classes`, the suite repeats its tests of copies for each pair of storage classes."""
    parser = RawConfigParser({"host": "127.0.0.1", "port": str(port), "is_secure": "False"})
    parser.read_dict(users | {"fixtures": {"iam path prefix": IAM_PATH}})
    parser["s3 tenant"]["tenant"] = ""
    parser["s3 main"].update(
        api_name="default", lc_debug_interval=str(DAY_S), storage_classes=", ".join(CLASSES) if classes else ""
    )
    with path.open("w") as file:
        parser.write(file)
    return path
