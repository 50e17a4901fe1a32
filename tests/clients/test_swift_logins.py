"""Swift's clients, each with v1 auth and with Keystone, as a member of a project.

The slow ones run only at full size.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random

import pytest

from tests.clients.conftest import digest_tree, program
from tests.support.cluster import TestCluster
from tests.support.sizes import full_size_only

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(600)]

PROJECT, USER, PASSWORD = "science", "ada", "opensesame"
MIB = 1024 * 1024
Run = Callable[..., str]


@pytest.fixture(scope="module")
def addresses(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """Where the member logs in, by the kind of login."""
    shape = ("--zones", "1", "--devices-per-zone", "1", "--workers", "1")
    cluster = TestCluster(tmp_path_factory.mktemp("swift-logins") / "data", *shape, api=True)
    try:
        credentials = cluster.start().credentials
        add = ("user", "add", f"{PROJECT}:{USER}", "--password", PASSWORD, "--data", str(cluster.data))
        subprocess.run([program("ringstead"), *add], check=True, capture_output=True)
        yield {"v1": credentials["ST_AUTH"], "keystone": credentials["OS_AUTH_URL"]}
    finally:
        cluster.stop()


@pytest.fixture(params=["v1", "keystone"])
def login(request: pytest.FixtureRequest, addresses: dict[str, str]) -> dict[str, str]:
    """The usual variables of one kind of login, and none of the other."""
    if request.param == "v1":
        return {"ST_AUTH": addresses["v1"], "ST_USER": f"{PROJECT}:{USER}", "ST_KEY": PASSWORD}
    return {
        "OS_AUTH_URL": addresses["keystone"],
        "OS_IDENTITY_API_VERSION": "3",
        "OS_USERNAME": USER,
        "OS_PASSWORD": PASSWORD,
        "OS_PROJECT_NAME": PROJECT,
        "OS_USER_DOMAIN_NAME": "Default",
        "OS_PROJECT_DOMAIN_NAME": "Default",
    }


@pytest.fixture
def run(login: dict[str, str], tmp_path: Path) -> Run:
    """Runs a client in the test's folder with only the login's variables; its output."""

    def call(name: str, *arguments: str, **variables: str) -> str:
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "LANG": "C.UTF-8", **login, **variables}
        command = [program(name), *arguments]
        done = subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{command}: {done.returncode}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}"
        return done.stdout

    return call


@pytest.fixture
def files(tmp_path: Path) -> dict[str, str]:
    """The digests of a folder `files`, with a file of several segments and names that need quoting."""
    (tmp_path / "files/sub dir").mkdir(parents=True)
    for name, size_bytes in (("large", 3 * MIB + 1), ("empty", 0), ("sub dir/ü+%20?.txt", 100)):
        (tmp_path / "files" / name).write_bytes(Random(name).randbytes(size_bytes))
    return digest_tree(tmp_path / "files")


@full_size_only
def test_swiftclient(run: Run, files: dict[str, str], bucket_name: str, tmp_path: Path) -> None:
    """It uploads in segments, sees that nothing has changed, downloads and deletes."""
    upload = ("upload", "--use-slo", "--segment-size", str(MIB), "--skip-identical", bucket_name, "files")
    run("swift", *upload)
    assert "segment" not in run("swift", *upload)
    run("swift", "download", bucket_name, "--output-dir", "back")
    assert digest_tree(tmp_path / "back/files") == files
    run("swift", "post", "--read-acl", ".r:*", bucket_name)
    assert "Read ACL: .r:*" in run("swift", "stat", bucket_name)
    run("swift", "delete", bucket_name)
    assert run("swift", "list", f"{bucket_name}_segments") == ""


@full_size_only
def test_openstack(run: Run, login: dict[str, str], files: dict[str, str], bucket_name: str, tmp_path: Path) -> None:
    """`openstack container` and `openstack object`; v1 auth is python-swiftclient's plugin."""
    plugin = {"OS_AUTH_TYPE": "v1password", "OS_USERNAME": f"{PROJECT}:{USER}", "OS_PASSWORD": PASSWORD}
    variables = plugin | {"OS_AUTH_URL": login["ST_AUTH"]} if "ST_AUTH" in login else {}

    def openstack(*arguments: str) -> str:
        return run("openstack", *arguments, **variables)

    openstack("container", "create", bucket_name)
    openstack("object", "create", bucket_name, *(f"files/{name}" for name in files))
    openstack("object", "set", "--property", "colour=blue", bucket_name, "files/large")
    shown = json.loads(openstack("object", "show", "-f", "json", bucket_name, "files/large"))
    assert shown["properties"] == {"Colour": "blue"}
    listed = openstack("object", "list", "-f", "value", bucket_name).splitlines()
    assert listed == [f"files/{name}" for name in files]
    openstack("object", "save", "--file", "back/large", bucket_name, "files/large")
    assert digest_tree(tmp_path / "back") == {"large": files["large"]}
    openstack("container", "delete", "--recursive", bucket_name)


def test_rclone(run: Run, files: dict[str, str], bucket_name: str, tmp_path: Path) -> None:
    """It copies up in segments, moves on the server, copies down and purges."""
    remote = f":swift,env_auth,chunk_size=1Mi:{bucket_name}"
    run("rclone", "--retries=1", "copy", "files", f"{remote}/first")
    run("rclone", "--retries=1", "move", f"{remote}/first", f"{remote}/second")
    run("rclone", "--retries=1", "copy", f"{remote}/second", "back")
    assert digest_tree(tmp_path / "back") == files
    run("rclone", "--retries=1", "purge", remote)
    assert bucket_name + "/" not in run("rclone", "lsf", ":swift,env_auth:").split()


@full_size_only
def test_restic(run: Run, files: dict[str, str], bucket_name: str, tmp_path: Path) -> None:
    """Two backups, of which one is pruned; the other is checked and restored."""

    def restic(*arguments: str) -> str:
        return run("restic", "--no-cache", "-r", f"swift:{bucket_name}:/repository", *arguments, RESTIC_PASSWORD="x")

    restic("init")
    (tmp_path / "files/passing").write_bytes(Random(1).randbytes(MIB))
    restic("backup", "files")
    (tmp_path / "files/passing").unlink()
    restic("backup", "files")
    restic("forget", "--keep-last", "1", "--prune")
    restic("check", "--read-data")
    restic("restore", "latest", "--target", "back")
    assert digest_tree(tmp_path / "back/files") == files


@full_size_only
def test_duplicity(run: Run, login: dict[str, str], files: dict[str, str], bucket_name: str, tmp_path: Path) -> None:
    """A full backup in several volumes and an incremental one, restored together."""
    if "ST_AUTH" in login:
        variables = {"SWIFT_AUTHURL": login["ST_AUTH"], "SWIFT_USERNAME": login["ST_USER"], "SWIFT_AUTHVERSION": "1"}
    else:
        variables = {"SWIFT_AUTHURL": login["OS_AUTH_URL"], "SWIFT_USERNAME": USER, "SWIFT_AUTHVERSION": "3"}
        variables |= {
            "SWIFT_TENANTNAME": PROJECT,
            "SWIFT_USER_DOMAIN_NAME": "Default",
            "SWIFT_PROJECT_DOMAIN_NAME": "Default",
        }
    remote = f"swift://{bucket_name}"

    def duplicity(*arguments: str) -> str:
        return run("duplicity", *arguments, "--no-encryption", "--num-retries=1", SWIFT_PASSWORD=PASSWORD, **variables)

    duplicity("full", "--volsize=1", "--current-time=1700000000", "files", remote)
    (tmp_path / "files/later").write_text("added")
    duplicity("incremental", "files", remote)
    duplicity("restore", "--archive-dir=fresh", remote, "back")
    restored = digest_tree(tmp_path / "back")
    assert restored == digest_tree(tmp_path / "files")
    assert restored.keys() == {*files, "later"}
