"""Compute and Block Storage through python-openstackclient, openstacksdk and Ansible.

A line of a script is `COMMAND [=> PATTERN]`; `!` in front means that it must fail. All tasks end before the next line.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest
import trio

from scheduler.requests.images import CreateFlavor
from tests.ringstead.api.compute.conftest import SERVERS, Demo
from tests.support.guest import built
from tests.support.sizes import full_size_only

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
ANSIBLE = built("ansible")


def environment(demo: Demo, user: str, home: Path) -> dict[str, str]:
    """Nothing of the caller's own clouds."""
    own = {"PATH": os.environ["PATH"], "HOME": str(home), "LC_ALL": "C.UTF-8"}
    return own | {f"OS_{name.upper()}": value for name, value in demo.auth(user).items()}


@pytest.mark.parametrize(("user", "script"), [("alice", "member.txt"), ("root", "admin.txt")])
async def test_openstackclient(demo: Demo, tmp_path: Path, user: str, script: str) -> None:
    """Every command gives what its line says, and records and pools agree afterwards."""
    await demo.api.cloud.ask(CreateFlavor("big", 512, 2, 16 << 20))
    start = partial(
        trio.run_process,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=environment(demo, user, tmp_path),
        cwd=tmp_path,
    )
    wrong = []
    async with trio.open_nursery() as nursery:
        worker = await nursery.start(start, [sys.executable, HERE / "openstack_worker.py"])
        for line in (HERE / script).read_text().splitlines():
            command, _, pattern = line.removeprefix("! ").partition(" => ")
            await worker.stdin.send_all(command.encode() + b"\n")
            answer = b""
            while not answer.endswith(b"\n"):
                answer += await anext(worker.stdout)
            code, output = json.loads(answer)
            output = " ".join(re.sub(r"\+-[-+]+", "", output).split())
            if bool(code) != line.startswith("!") or not re.search(pattern, output):
                wrong.append(f"{line}\n    {output}")
            await demo.settle()
        await worker.stdin.aclose()
    assert not wrong, "\n".join(wrong)
    assert await demo.api.cloud.differences() == []


@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning", "ignore::DeprecationWarning")
async def test_openstacksdk(demo: Demo) -> None:
    """A volume follows its server into another pool, a server boots from its snapshot, and ports come and go."""
    import openstack

    def work() -> None:
        settle = partial(trio.from_thread.run, demo.settle)
        with openstack.connect(auth=demo.auth("alice"), load_yaml_config=False, load_envvars=False) as cloud:
            volume = cloud.create_volume(1, name="data", image="debian", wait=False)
            settle()
            other = {"z1": "z2", "z2": "z1"}[cloud.get_volume("data").availability_zone]
            server = cloud.create_server("web", "debian", "small", availability_zone=other, auto_ip=False)
            settle()
            cloud.compute.create_volume_attachment(server, volume, delete_on_termination=True)
            settle()
            assert (cloud.get_volume("data").status, cloud.get_volume("data").availability_zone) == ("in-use", other)
            snapshot = cloud.block_storage.create_snapshot(volume_id=volume.id, force=True)
            settle()
            boot = {"source_type": "snapshot", "destination_type": "volume", "uuid": snapshot.id, "boot_index": 0}
            cloud.compute.create_server(name="twin", flavor_id="small", networks="auto", block_device_mapping=[boot])
            port = cloud.compute.create_server_interface(server, net_id=cloud.get_network("private").id)
            settle()
            assert [(each.status, each.availability_zone) for each in cloud.compute.servers(limit=1)] == [
                ("ACTIVE", other)
            ] * 2
            assert [group["name"] for group in cloud.list_server_security_groups(server)] == ["default"]
            cloud.compute.delete_server_interface(port, server, ignore_missing=False)
            settle()
            assert len(list(cloud.compute.server_interfaces(server))) == 1
            cloud.delete_server("web")
            settle()
            assert cloud.get_volume("data").status == "available", "its snapshot keeps it"

    await trio.to_thread.run_sync(work)
    assert await demo.api.cloud.differences() == []


@pytest.mark.skipif(not ANSIBLE.exists(), reason="Ansible is missing: `make build/ansible/installed`")
@full_size_only
async def test_ansible(demo: Demo, tmp_path: Path) -> None:
    """A playbook creates everything, changes nothing the second time, and deletes everything."""
    command = [f"{ANSIBLE}/bin/ansible-playbook", HERE / "playbook.yml", "--tags"]
    for tag, changed in (("create", 7), ("create", 0), ("delete", 6)):
        done = await trio.run_process(
            [*command, tag],
            env=environment(demo, "alice", tmp_path),
            cwd=tmp_path,
            capture_stdout=True,
            stderr=subprocess.STDOUT,
            check=False,
        )
        assert re.search(rf"changed={changed} .* failed=0", done.stdout.decode()), done.stdout.decode()
    assert await demo.call("GET", SERVERS) == {"servers": []}
