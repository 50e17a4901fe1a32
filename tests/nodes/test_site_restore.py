"""Three hosts with a real guest and a stack are destroyed, and come back by the manual's commands."""

from __future__ import annotations

import os
import pty
import re
import shlex
import shutil
import subprocess
import sys

import pytest

from ringstead.commands.backup_source import KEY_VARIABLE
from ringstead.commands.remote_server import ACCESS_KEY_VARIABLE, SECRET_KEY_VARIABLE
from ringstead.one_machine.up import parse_exports
from tests.nodes.cloud_site import FLOATING, CloudNode, CloudSite, open_cloud_site
from tests.support.first_hour import lines_of
from tests.support.guest import demo_image
from tests.support.hosts import SWITCH_ADDRESS, needs_hosts
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, full_size_only, needs_hosts, pytest.mark.timeout(3000)]

SITE_B = f"http://{SWITCH_ADDRESS}:9000"
COMMAND_S_MAX = 1500
TEMPLATE = """
heat_template_version: 2021-04-16
resources:
  port:
    type: OS::Neutron::Port
    properties: {network: lan, security_groups: [ssh]}
  address:
    type: OS::Neutron::FloatingIP
    properties: {floating_network: outside, floating_ip_address: FLOATING, port_id: {get_resource: port}}
  web:
    type: OS::Nova::Server
    properties:
      {name: web, flavor: demo, image: demo, key_name: mine, tags: [production], networks: [port: {get_resource: port}]}
  data:
    type: OS::Cinder::Volume
    properties: {name: data, size: 1}
  attachment:
    type: OS::Cinder::VolumeAttachment
    properties: {instance_uuid: {get_resource: web}, volume_id: {get_resource: data}}
"""


class Terminal:
    """An operator who has the keys at hand, and answers every question with yes."""

    def __init__(self) -> None:
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGSTEAD_")}
        self.environment["RINGSTEAD_ISOLATED"] = "1"

    def __call__(self, node: CloudNode, line: str, code: int = 0) -> str:
        words = shlex.split(line.replace("https://s3.site-b.example", SITE_B), comments=True)
        keyboard, terminal = pty.openpty()
        try:
            os.write(keyboard, b"y\n" * 5)
            options = {"env": self.environment, "stdin": terminal, "timeout": COMMAND_S_MAX}
            done = node.host.run(sys.executable, "-m", *words, check=False, **options)
        finally:
            os.close(keyboard)
            os.close(terminal)
        print(f"{node.name}$ {line}\n{done.stdout}{done.stderr}")
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout


def start_site_b(site: CloudSite, terminal: Terminal) -> None:
    """A store of its own, in the outside world. The operator has the keys of its first user."""
    data = site.hosts.folder / "site-b"
    shape = "--port 9000 --zones 1 --devices-per-zone 1 --workers 1 --no-xen --no-api"
    site.hosts.start_in_switch(
        sys.executable, "-m", "ringstead", "up", "--data", data, "--host", SWITCH_ADDRESS, *shape.split()
    )
    until((data / "credentials.env").exists, "site B is up", poll_s=1)
    keys = parse_exports((data / "credentials.env").read_text())
    terminal.environment[ACCESS_KEY_VARIABLE] = keys["AWS_ACCESS_KEY_ID"]
    terminal.environment[SECRET_KEY_VARIABLE] = keys["AWS_SECRET_ACCESS_KEY"]


def create_shop(site: CloudSite) -> None:
    """The manual's private network, and a stack with a server at FLOATING."""
    one, template = site.nodes[0], site.hosts.folder / "shop.yaml"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", site.key], check=True)
    template.write_text(TEMPLATE.replace("FLOATING", FLOATING))
    one(f"image create demo {demo_image()} --wait")
    one("flavor create demo --memory 128M --vcpus 1 --disk 128M")
    one("project add shop")
    one(f"keypair create mine --public-key {site.key}.pub --project shop")
    outside, *own = (
        line.removeprefix("ringstead ") for line in lines_of("docs/start/first-server.md", "A private network")[:5]
    )
    one(outside)
    for line in own:
        one(f"{line} --project shop")
    one(f"stack apply shop {template} --project shop --yes")


def prepare(site: CloudSite, terminal: Terminal) -> None:
    """Follow the manual's preparation, as far as it is about the servers and the control data."""
    one = site.nodes[0]
    *setup, schedule = (
        line
        for line in lines_of("docs/operation/site-loss.md", "Prepare")
        if re.search("b-vault|backup schedule", line)
    )
    said = "".join(terminal(one, line + " --test-every never" * ("backup schedule" in line)) for line in setup)
    until(lambda: [each["state"] for each in one.json("backup list") or ()] == ["available"], "a backup", poll_s=3)
    one("backup replicate --wait")
    terminal(site.nodes[1], schedule)
    terminal.environment[KEY_VARIABLE] = re.findall(r"^    (RK1\S+)$", said, re.MULTILINE)[0]


def destroy(site: CloudSite) -> None:
    """Every machine gets a new system and a blank disk."""
    for node in site.nodes:
        node.power_cut()
    for node in site.nodes:
        disk = site.hosts.folder / f"disk{node.number}"
        for lost in (disk, node.host.local.folder / "lib"):
            shutil.rmtree(lost)
        disk.mkdir()
        node.power_on()


def identities(node: CloudNode) -> list[object]:
    server, volume = node.json("server show web"), node.json("volume show data")
    hosts = sorted((host["name"], host["id"], host["state"]) for host in node.json("host list"))
    ports = sorted((port["id"], port["mac"]) for port in node.json("port list --project shop") if port["mac"])
    return [hosts, ports, *((each["id"], each["state"]) for each in (server, volume)), volume["device"]]


def test_a_destroyed_site_comes_back_by_the_manual() -> None:
    """One encrypted backup and one command on each machine, and one more, bring back hosts, stack and the guest's data."""
    with open_cloud_site() as site:
        one, terminal = site.nodes[0], Terminal()
        start_site_b(site, terminal)
        create_shop(site)
        read = "md5sum /root/kept; head -c 200000 /dev/$(ls /sys/block | grep ^vd | tail -n 1) | md5sum"
        with site.session() as guest:
            guest("head -c 200000 /dev/urandom | tee /root/kept >/dev/$(ls /sys/block | grep ^vd | tail -n 1); sync")
            checksums = guest(read)
        prepare(site, terminal)
        before = identities(one)

        destroy(site)
        restore, finish, *resume = lines_of("docs/operation/backup.md", "Restore a whole cluster")[:4]
        for node in site.nodes:
            assert "format  the blank disk" in terminal(node, restore)
        said = terminal(one, finish, code=3)
        assert re.search(r"^server +web +shop +web-\S+ of .* in b-vault/backups-of-a$", said, re.MULTILINE)
        assert "server web is restored" in said
        with site.session() as guest:
            assert guest(read) == checksums
        assert identities(one) == before
        assert "unchanged" in one("stack check shop --project shop")

        assert "image demo has no data" in one("status --strict", 3)
        *left, rotate = re.findall(r"`(ringstead .*?)`", said.partition("Left for you")[2])
        assert left[1:] == resume
        for line in left:
            terminal(one, line)
        assert "Nothing is left to do" in terminal(site.nodes[2], finish)
        assert "keep    the disk" in terminal(site.nodes[1], restore)
        strict = (sys.executable, "-m", "ringstead", "status", "--strict")
        until(
            lambda: not one.host.run(*strict, env=terminal.environment, check=False).returncode,
            lambda: one("status --strict", None),
            poll_s=5,
        )

        assert rotate == "ringstead key cluster rotate"
        lost_key = one.json("key cluster status")["present"]
        terminal(one, rotate)
        assert lost_key not in [node.json("key cluster status")["present"] for node in site.nodes]
        assert "unchanged" in one("stack check shop --project shop")
        with site.session() as guest:
            assert guest(read) == checksums
