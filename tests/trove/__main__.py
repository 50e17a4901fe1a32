"""Runs Trove's Tempest plugin, `openstack database` and Terraform against a new cluster with real guests."""

from __future__ import annotations

import argparse
import configparser
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import httpx

from tests.interop import cloud
from tests.interop.__main__ import OWN_NETWORK
from tests.orchestration.cloud import MEMBER, _add_member
from tests.support.cluster import GuestCluster
from tests.support.guest import built
from tests.trove import clients

PLUGIN_TESTS = {
    "test_backup": ("test_backup_full", "test_backup_incremental"),
    "test_instance_basic": ("test_configuration", "test_database_access", "test_root_disable", "test_user_database"),
    "test_instance_actions": ("test_resize",),
    "test_instance_update_access": ("test_instance_update_access",),
}
"""By module, the longest first."""
WORKER = Path(__file__).parents[1] / "orchestration/worker.py"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.trove", description=__doc__)
    parser.add_argument("--only", default="", metavar="REGEX", help="only the modules and clients whose names match")
    parser.add_argument("--jobs", type=int, default=3, help="how many of them run at the same time [3]")
    parser.add_argument("--in-own-network", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    for name in ("trove/installed", "terraform/openstack", "postgresql.qcow2"):
        if not built(name).exists():
            parser.error(f"run `make build/{name}` first")
    if os.geteuid():
        parser.error("libvirt hosts with networks need root")
    if not (names := [each for each in (*PLUGIN_TESTS, "openstack", "terraform") if re.search(options.only, each)]):
        parser.error(f"nothing matches {options.only}")
    if not options.in_own_network:
        os.execvp("unshare", [*OWN_NETWORK, sys.executable, "-m", __package__, *sys.argv[1:], "--in-own-network"])

    folder = Path(tempfile.mkdtemp(prefix="ringstead-trove-"))
    folder.chmod(0o755)  # QEMU runs as another user
    cluster = GuestCluster(folder / "data", api=True)
    try:
        project = _prepare(cluster.start(), folder)
        jobs = {name: partial(_tempest, name, folder) for name in PLUGIN_TESTS}
        jobs |= {each.__name__: partial(each, project) for each in (clients.openstack, clients.terraform)}
        with ThreadPoolExecutor(options.jobs) as pool:
            passed = list(pool.map(_passes, names, [jobs[name] for name in names]))
    finally:
        cluster.kill_all()
    if not all(passed):
        print(f"The logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    return 0


def _prepare(cluster: GuestCluster, folder: Path) -> clients.Project:
    """The image, two flavors, a member with a network, and tempest.conf in the folder."""
    cluster.run("database", "image", "--file", str(built("postgresql.qcow2")), "--version", "15.0")
    _add_member(cluster)
    with httpx.Client(base_url=cluster.api_url, timeout=300, trust_env=False) as client:
        client.headers["X-Auth-Token"] = cloud._token(client, cluster.credentials)
        small, large = (
            cloud._create(client, "/compute/v2.1/flavors", "flavor", name=f"db{ram}", ram=ram, vcpus=1, disk=1)
            for ram in (512, 640)
        )
        network = client.get("/network/v2.0/networks?name=fixed").json()["networks"][0]["id"]
        outside = cloud._outside(client, real=True)
        (folder / "accounts.yaml").write_text(json.dumps(_add_accounts(client)))
    cloud.join_switch(cluster)
    login, settings = cluster.credentials, configparser.RawConfigParser()
    settings.read(cloud.SETTINGS)
    database = {
        "enabled_datastores": "postgresql",
        "flavor_id": small,
        "resize_flavor_id": large,
        "volume_type": "__DEFAULT__",
        "shared_network": "",
        "remove_swift_account": False,
        "database_build_timeout": clients.STEP_S_MAX,
        "database_restore_timeout": clients.STEP_S_MAX,
    }
    settings.read_dict(
        {
            "DEFAULT": {"log_dir": folder},
            "oslo_concurrency": {"lock_path": folder / "locks"},
            "auth": {"use_dynamic_credentials": False, "test_accounts_file": folder / "accounts.yaml"},
            "identity": {"uri_v3": f"{cluster.api_url}/identity/v3"},
            "network": {"public_network_id": outside},
            "database": database,
        }
    )
    with (folder / "tempest.conf").open("w") as file:
        settings.write(file)
    variables = {name: value for name, value in login.items() if name.startswith("OS_")}
    return clients.Project(variables | MEMBER, small, network, folder)


def _add_accounts(client: httpx.Client) -> list[dict[str, object]]:
    """Two for each module. Tempest would delete projects of its own, which is refused while they have backups."""
    accounts = []
    for number, role in enumerate(("member", "admin") * len(PLUGIN_TESTS)):
        name, password = f"{role}-{number}", MEMBER["OS_PASSWORD"]
        project = cloud._create(client, "/identity/v3/projects", "project", name=name)
        user = cloud._create(client, "/identity/v3/users", "user", name=name, password=password)
        client.put(f"/identity/v3/projects/{project}/users/{user}/roles/{role}").raise_for_status()
        accounts.append({"username": name, "project_name": name, "password": password, "roles": [role]})
    return accounts


def _tempest(module: str, folder: Path) -> None:
    wanted = PLUGIN_TESTS[module]
    line = json.dumps([f"trove_tempest_plugin.tests.scenario.{module}", rf"PostgreSQL\.({'|'.join(wanted)})\b"])
    own = {"PATH": os.environ["PATH"], "HOME": str(folder), "TEMPEST_CONFIG_DIR": str(folder)}
    command = [built("trove/bin/python"), "-W", "ignore", "-I", WORKER]
    done = subprocess.run(command, env=own, input=line, capture_output=True, text=True, check=False)
    outcomes = json.loads(done.stdout or "{}")
    wrong = [f"{test} {outcome}: {why[-2500:]}" for test, (outcome, why) in outcomes.items() if outcome != "passed"]
    assert not wrong, "\n".join(wrong)
    assert len(outcomes) == len(wanted), f"{len(outcomes)} tests ran: {done.stderr[-2500:]}"


def _passes(name: str, job: Callable[[], None]) -> bool:
    start_s, problem = time.monotonic(), ""
    try:
        job()
    except Exception:
        problem = traceback.format_exc()
    print(f"{problem}{name} {'failed' if problem else 'passed'} in {time.monotonic() - start_s:.0f} s", flush=True)
    return not problem


if __name__ == "__main__":
    sys.exit(main())
