"""The plugin's scenarios, each on an emulated machine of its own, at the same time."""

from __future__ import annotations

import hashlib
import json
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import redirect_stdout
from pathlib import Path
from urllib.parse import urlsplit

from tests.ironic.clients import STEP_S_MAX, Admin
from tests.metal.lab import Lab, Machine, open_lab
from tests.support import bmcs
from tests.support.hosts import BRIDGE
from tests.support.waiting import until

SCENARIOS = {
    "test_basic_ops.BaremetalRedfishIPxeWholediskHttpLink": ("redfish", 1),
    "test_basic_ops.BaremetalIpmiDirectIPxeWholedisk": ("ipmi", 1),
    "test_inspection_basic.BaremetalRedfishAgentInspect": ("redfish", 2),
}
"""With the BMC that each needs, and the number of its tests."""
MIRROR = "http://10.231.0.1:8000"
"""On the switch."""
SERIAL = "SYS-1"
HOST = f"--compute --bridge {BRIDGE} --set compute.hypervisor=emulation"
"""The scenarios take a port of a network, and networks need a host."""


def scenarios(folder: Path) -> None:
    """The lab's output goes to a file in the folder."""
    options = f"{HOST} --set 'controller.image_import_allow=[\"{MIRROR}\"]'"
    with (folder / "lab.log").open("w", 1) as log, redirect_stdout(log), open_lab(options=options) as lab:
        admin = Admin(lab.credentials(), folder, lab.hosts.switch_command())
        _prepare(lab, admin)
        with ThreadPoolExecutor(len(SCENARIOS)) as pool:
            runs = []
            for number, (name, (bmc, count)) in enumerate(SCENARIOS.items(), 1):
                machine = lab.machine(f"m{number}", {SERIAL: "1G"}, bmc=bmc)
                _enrol(admin, machine, bmc)
                runs.append(pool.submit(admin.tempest, {f"scenario.ironic_standalone.{name}": count}))
                # A scenario reserves any available node, so there must be only one at a time.
                until(
                    lambda: (
                        runs[-1].done() or "instance_uuid" in lab.one(f"machine show {lab.machines[-1].name} --json")
                    ),
                    "it is reserved",
                    poll_s=2,
                    timeout_s=STEP_S_MAX,
                )
        assert not any(each.exception() for each in runs), "\n".join(str(each.exception() or "") for each in runs)
        for machine in lab.machines:
            with machine.disks[SERIAL].open("rb") as disk:
                assert not any(disk.read(1 << 20)), f"{machine.name} is not erased"
        assert SERIAL in admin.openstack("baremetal node inventory save m3")


def _prepare(lab: Lab, admin: Admin) -> None:
    """The image, in the store and at a URL, and the switch's network."""
    (served := lab.hosts.folder / "mirror").mkdir()
    image = Path(shutil.copy(lab.cloud_image(), served / "demo.qcow2"))
    mirror = urlsplit(MIRROR)
    lab.hosts.start_in_switch(
        sys.executable, "-m", "http.server", "-b", mirror.hostname, "-d", served, str(mirror.port)
    )
    lab.one(f"image create demo {image} --wait")
    until(lambda: lab.one.json("host list"), "the node is a host", poll_s=1)
    addresses = "--subnet 10.231.0.0/16 --range 10.231.200.1-10.231.200.99"
    lab.one(f"network create rack --pool-network {BRIDGE} --shared --protection none {addresses}")
    admin.configure(
        whole_disk_image_ref=lab.one.json("image show demo")["id"],
        whole_disk_image_url=f"{MIRROR}/demo.qcow2",
        whole_disk_image_checksum=hashlib.sha256(image.read_bytes()).hexdigest(),
        enabled_hardware_types="redfish,ipmi",
        enabled_boot_interfaces="ipxe",
        enabled_inspect_interfaces="agent",
    )


def _enrol(admin: Admin, machine: Machine, driver: str) -> None:
    """`manage` tries the login."""
    bmc = urlsplit(machine.bmc.url)
    info = {"username": bmcs.USER, "password": bmcs.PASSWORD}
    if driver == "ipmi":
        info |= {"address": bmc.hostname, "port": bmc.port, **({"cipher_suite": bmc.query[7:]} if bmc.query else {})}
    else:
        info |= {
            "address": f"https://{bmc.netloc}",
            "system_id": bmc.path,
            "verify_ca": f"pin:{machine.bmc.fingerprint}",
        }
    node = {
        "name": machine.name,
        "driver": driver,
        "driver_info": {f"{driver}_{key}": value for key, value in info.items()},
        "properties": {"root_device": {"serial": SERIAL}},
        "ports": [{"address": machine.mac}],
    }
    (file := admin.folder / f"{machine.name}.json").write_text(json.dumps({"nodes": [node]}))
    admin.openstack(f"baremetal create {file}")
    for verb in ("manage", "provide"):
        admin.openstack(f"baremetal node {verb} {machine.name}")
