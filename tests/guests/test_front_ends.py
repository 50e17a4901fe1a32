"""The operations on servers and volumes through OpenStack's client, EC2 and the web console, on real hosts.

The guests are idle. `test_operations.py` checks the same operations from inside a guest.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import boto3
import pytest

from tests.ringstead.api.console.user import Console
from tests.support.cluster import GuestCluster
from tests.support.hosts import needs_hosts
from tests.support.operator import XEN_WORDS, Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, needs_hosts, full_size_only]

OPENSTACK_WORKER = Path(__file__).parents[1] / "ringstead/api/compute/openstack_worker.py"
OPENSTACK_SCRIPT = r"""
server create web --flavor idle --image idle --availability-zone z1
server list --long => web \| ACTIVE.*host-1
console log show web => IDLE GUEST
console url show web => /console/vnc\?token=
console url show web --serial => serial
hypervisor list => host-1 \| QEMU
server stop web
server list => SHUTOFF
server start web
server reboot web --hard
server pause web
server list => PAUSED
server unpause web
server suspend web
server list => SUSPENDED
server resume web
server shelve web
server unshelve web
server resize web --flavor wide
server list => VERIFY_RESIZE.*wide
server resize confirm web
server rescue web
server list => RESCUE
server unrescue web
server rebuild web --image idle
server image create web --name golden
volume create data --size 1
server add volume web data => /dev/vd
volume set data --size 2 --os-volume-api-version 3.42
volume list => data \| in-use \| 2
volume snapshot create monday --volume data --force
server migrate web --live-migration --host host-2 --os-compute-api-version 2.30
server list --long => web \| ACTIVE.*host-2
server stop web
server remove volume web data
volume create again --snapshot monday => size \| 2
volume create root --image golden --size 1
server create twin --flavor idle --volume root
console log show twin => IDLE GUEST
server delete web twin
volume snapshot delete monday
volume delete data again root
"""
"""As in tests/ringstead/api/compute/test_clients.py."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GuestCluster]:
    with GuestCluster(tmp_path_factory.mktemp("front-ends") / "data", api=True) as made:
        Operator(made).add_idle_image()
        made.run("flavor", "create", "wide", "--memory", "96M", "--vcpus", "2", "--disk", "32M")
        yield made


@pytest.fixture
def ringstead(cluster: GuestCluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Operator]:
    monkeypatch.setenv("RINGSTEAD_PROJECT", cluster.credentials["OS_PROJECT_NAME"])
    yield (operator := Operator(cluster))
    operator.delete_everything()


def settle(ringstead: Operator) -> None:
    """Until all tasks have ended. None may have failed."""
    until(lambda: not ringstead.json("task list"), lambda: ringstead("task list"), poll_s=0.3)
    assert [task for task in ringstead.json("task list --all") if task["state"] != "done"] == []


def test_openstack(ringstead: Operator, tmp_path: Path) -> None:
    """Every command succeeds, and prints what its line says."""
    own = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "LC_ALL": "C.UTF-8", **ringstead.cluster.credentials}
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    wrong = []
    with subprocess.Popen([sys.executable, OPENSTACK_WORKER], env=own, **pipes) as worker:
        for line in OPENSTACK_SCRIPT.strip().splitlines():
            command, _, pattern = line.partition(" => ")
            if command.startswith("console log show"):
                ringstead.await_boots(command.split()[-1])
            print(command, file=worker.stdin, flush=True)
            code, output = json.loads(worker.stdout.readline())
            output = " ".join(re.sub(r"\+-[-+]+", "", output).split())
            if code or not re.search(pattern, output) or XEN_WORDS.search(output):
                wrong.append(f"{line}\n    {output}")
            settle(ringstead)
    assert not wrong, "\n".join(wrong)
    assert ringstead.domains() == {}


def test_ec2(ringstead: Operator) -> None:
    """An instance's life with a volume, as boto3 and its waiters see it."""
    given = ringstead.cluster.credentials
    keys = {"aws_access_key_id": given["AWS_ACCESS_KEY_ID"], "aws_secret_access_key": given["AWS_SECRET_ACCESS_KEY"]}
    client = boto3.client("ec2", given["AWS_DEFAULT_REGION"], endpoint_url=given["AWS_ENDPOINT_URL_EC2"], **keys)

    def ec2(action: str, **arguments: Any) -> Any:
        answer = getattr(client, action)(**arguments)
        settle(ringstead)
        return answer

    def instance() -> Any:
        return ec2("describe_instances", InstanceIds=[key])["Reservations"][0]["Instances"][0]

    [image] = ec2("describe_images", Filters=[{"Name": "name", "Values": ["idle"]}])["Images"]
    [made] = ec2("run_instances", ImageId=image["ImageId"], InstanceType="idle", MinCount=1, MaxCount=1)["Instances"]
    key, [server] = made["InstanceId"], ringstead.json("server list")
    ringstead.await_boots(server["id"])
    output = ec2("get_console_output", InstanceId=key)["Output"]
    assert "IDLE GUEST" in output
    assert instance()["State"]["Name"] == "running"
    assert not XEN_WORDS.findall(str(instance())), instance()

    volume = ec2("create_volume", AvailabilityZone=instance()["Placement"]["AvailabilityZone"], Size=1)["VolumeId"]
    ec2("attach_volume", VolumeId=volume, InstanceId=key, Device="/dev/sdf")
    ec2("modify_volume", VolumeId=volume, Size=2)
    [shown] = ec2("describe_volumes", VolumeIds=[volume])["Volumes"]
    assert (shown["State"], shown["Size"]) == ("in-use", 2)
    snapshot = ec2("create_snapshot", VolumeId=volume)["SnapshotId"]
    assert ec2("create_volume", AvailabilityZone=shown["AvailabilityZone"], SnapshotId=snapshot)["Size"] == 2
    ec2("delete_snapshot", SnapshotId=snapshot)
    ec2("create_image", InstanceId=key, Name="from-ec2", NoReboot=True)

    ec2("stop_instances", InstanceIds=[key])
    assert (instance()["State"]["Name"], ringstead.domains()) == ("stopped", {})
    ec2("detach_volume", VolumeId=volume, InstanceId=key)
    ec2("modify_instance_attribute", InstanceId=key, InstanceType={"Value": "wide"})
    ec2("start_instances", InstanceIds=[key])
    assert (instance()["State"]["Name"], instance()["InstanceType"]) == ("running", "wide")
    ec2("terminate_instances", InstanceIds=[key])
    assert ringstead.domains() == {}


def test_console(ringstead: Operator) -> None:
    """Each button is offered when it applies, and its task succeeds with the form's defaults."""
    given = ringstead.cluster.credentials
    user = Console(ringstead.cluster, given["ST_USER"], given["ST_KEY"])
    made = user.press("/servers", "Create server", new_name="shop", flavor="idle", image="idle")
    page, volume = made["go"].removeprefix("/console"), "/volumes/show?name=orders"
    copies = page.replace("show", "copies")
    user.press("/volumes", "Create volume", new_name="orders", size="8 MiB")
    user.press(page, "Attach volume")
    user.press(volume, "Extend", size="16 MiB")
    for label in ("Pause", "Resume", "Suspend", "Resume", "Migrate", "Take snapshot", "Back up now"):
        user.press(page, label)
    ringstead.assert_consistent()
    for path in ("/servers", page, copies, "/volumes", volume, "/images", "/backups/all"):
        text = re.sub(r"<[^>]*>", " ", user.client.get(path).raise_for_status().text)
        assert not XEN_WORDS.findall(text), path
    user.press(page, "Force off")
    user.press(volume, "Detach")
    for label in ("Revert", "Delete snapshot"):
        user.press(copies, label)
    user.press(page, "Resize", flavor="wide")
    user.press(page, "Save as image", new_name="from-console")
    for label in ("Rebuild", "Rescue", "End rescue", "Force off", "Start"):
        user.press(page, label)
    user.press("/servers", "Delete", "shop")
    user.press("/backups/all", "Restore as new server")
    ringstead.await_boots("shop-restored")
    user.client.close()
