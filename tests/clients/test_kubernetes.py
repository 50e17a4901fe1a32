"""docs/how-to/kubernetes.md with the real integrations and real guests. `make kubernetes` builds and runs them.

The switch stands for the outside world, and BusyBox's HTTP server for kube-proxy. Only a guest runs the CSI node service.
"""

from __future__ import annotations

import json
import re
import shlex
import shutil
import struct
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from string import Template
from typing import Any

import pytest
import yaml

from ringstead.one_machine.hosts import switch
from ringstead.one_machine.up import parse_exports
from scheduler.images.demo.build import ROOT_AT, SECTOR_BYTES
from tests.clients.kubernetes_page import PAGE, page_file
from tests.ringstead.api.identity.openstack import Openstack, openstack
from tests.scheduler.first_boot.test_drive import run
from tests.support.balancers import certificate_pem
from tests.support.cluster import GuestCluster
from tests.support.guest import built, demo_image
from tests.support.hosts import needs_hosts
from tests.support.operator import Operator
from tests.support.sizes import full_size_only
from tests.support.waiting import until

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(3600), needs_hosts, full_size_only]

PROGRAMS = built("kubernetes-clients")
MACHINE = page_file("machine.yaml").replace("flavor: medium", "flavor: demo")
NODES = ["control", "worker"]
ZONES = ["z1", "z2", "z3"]
SERVE = (
    "#!/bin/sh\nmkdir /run/www; hostname >/run/www/index.html\nfor p in 6443 30080; do httpd -h /run/www -p $p; done\n"
)
ANNOTATION = "loadbalancer.openstack.org/"
NODE_IMAGE_BYTES = 256 << 20


@dataclass
class Cloud:
    """A cluster after the page's first section."""

    ringstead: Operator
    folder: Path
    variables: dict[str, str]
    client: Openstack

    def file(self, name: str, **more: str) -> str:
        """A file of the page, with its variables filled in."""
        return Template(page_file(name)).substitute(self.variables, **more)

    def fetch(self, address: str, port: int = 80, scheme: str = "http") -> str:
        """The page as the outside world gets it; empty if it gets none."""
        curl = ("curl", "--silent", "--fail", "--insecure", "--noproxy", "*", "--max-time", "3")
        command = self.ringstead.cluster.host_command(0, *curl, f"{scheme}://{address}:{port}/")
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()

    def await_answers(self, nodes: list[str], *where: Any) -> None:
        """Until exactly these nodes answer."""
        until(lambda: {self.fetch(*where) for _ in range(4)} == set(nodes), f"{nodes} answer at {where}")


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    assert (PROGRAMS / "providers").exists(), "run `make build/kubernetes-clients/providers`"
    folder = tmp_path_factory.mktemp("kube")
    with GuestCluster(folder / "data", api=True) as cluster:
        ringstead = Operator(cluster)
        for line in re.findall(r"^    ringstead (.*)", PAGE, re.MULTILINE):
            command, _, target = line.replace("203.0.113.0/24", "10.231.0.0/16").partition(" > ")
            output = ringstead(command.replace("203.0.113.", "10.231.200."))
            if target:
                (folder / target).write_text(output)
        variables = parse_exports((folder / "kube.sh").read_text())
        with openstack(folder, variables) as client:
            yield Cloud(ringstead, folder, variables, client)


class Kubernetes:
    """The program `providers`. Its operations are methods."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def __getattr__(self, operation: str) -> Any:
        def call(**arguments: Any) -> Any:
            print(json.dumps({"operation": operation, **arguments}), file=self._process.stdin, flush=True)
            answer = json.loads(self._process.stdout.readline())
            assert "error" not in answer, f"{operation}: {answer['error']}"
            return answer["value"]

        return call


@dataclass
class Shop:
    """The page's cluster, with what Cluster API and the cloud provider have reported."""

    kubernetes: Kubernetes
    cluster: dict[str, Any]
    machines: dict[str, dict[str, str]]
    nodes: dict[str, dict[str, Any]]


@pytest.fixture(scope="module")
def shop(cloud: Cloud) -> Iterator[Shop]:
    """The control plane's machine is the page's. The worker also has volumes and a server group."""
    cloud.ringstead("flavor create demo --memory 128M --vcpus 1 --disk 1G")
    cloud.client(f"image create kube-node --disk-format qcow2 --file {demo_image()}")
    cloud.client("server group create workers --policy anti-affinity")
    worker = yaml.safe_load(MACHINE)
    worker["spec"]["template"]["spec"] |= {
        "rootVolume": {"sizeGiB": 1, "availabilityZone": {"from": "Machine"}},
        "additionalBlockDevices": [{"name": "etcd", "sizeGiB": 1, "storage": {"type": "Volume"}}],
        "serverGroup": {"filter": {"name": "workers"}},
    }
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([PROGRAMS / "providers"], env={}, **pipes) as process:
        try:
            kubernetes = Kubernetes(process)
            kubernetes.start_cluster_api(name="ringstead", manifest=(cloud.folder / "clouds.yaml").read_text())
            cluster = kubernetes.ensure_cluster(manifest=cloud.file("cluster.yaml"))
            machines = {
                name: kubernetes.ensure_machine(
                    name=name, manifest=manifest, zone=zone, userData=SERVE, controlPlane=name == "control"
                )
                for name, manifest, zone in zip(NODES, (MACHINE, json.dumps(worker)), ZONES[:2], strict=True)
            }
            routes = cloud.file("routes.conf", ROUTER_ID=cluster["status"]["router"]["id"])
            kubernetes.start_cloud_provider(manifest=cloud.file("cloud.conf.in") + routes)
            yield Shop(kubernetes, cluster, machines, {name: kubernetes.register_node(name=name) for name in NODES})
        finally:
            process.kill()


def test_cluster_api_builds_a_cluster_once(cloud: Cloud, shop: Shop) -> None:
    """The API server's address leads to the control plane, and reconciling again changes nothing."""
    assert shop.cluster["zones"] == ZONES
    cloud.await_answers(["control"], shop.cluster["status"]["apiServerLoadBalancer"]["ip"], 6443)
    rules = cloud.client.column("security group rule list", "ID")
    again = shop.kubernetes.ensure_cluster(manifest=cloud.file("cluster.yaml"))
    for part in ("network", "router", "apiServerLoadBalancer", "workerSecurityGroup"):
        assert again["status"][part]["id"] == shop.cluster["status"][part]["id"]
    assert cloud.client.column("security group rule list", "ID") == rules
    assert (
        shop.kubernetes.ensure_machine(name="control", manifest=MACHINE, controlPlane=True) == shop.machines["control"]
    )


def test_nodes_get_their_addresses_and_zones(shop: Shop) -> None:
    """The cloud provider finds each server by its name."""
    for name, zone in zip(NODES, ZONES[:2], strict=True):
        node, machine = shop.nodes[name], shop.machines[name]
        assert node["ProviderID"] == f"openstack:///{machine['id']}"
        assert (node["InstanceType"], node["Zone"], node["Region"]) == ("demo", zone, "one")
        assert node["NodeAddresses"] == [{"type": "InternalIP", "address": machine["address"]}]
        assert shop.kubernetes.node_state(name=name) == "running"


def test_routes_to_pod_networks(cloud: Cloud, shop: Shop) -> None:
    """The router gets the route, and the node's port may send from the pods' addresses."""
    route, port = {"name": "worker", "cidr": "10.244.1.0/24"}, f"port show {shop.machines['worker']['port']}"
    assert shop.kubernetes.create_route(**route) == {route["cidr"]: "worker"}
    assert [pair["ip_address"] for pair in cloud.client.json(port)["allowed_address_pairs"]] == [route["cidr"]]
    assert shop.kubernetes.delete_route(**route) == {}
    assert cloud.client.json(port)["allowed_address_pairs"] == []


def apply(cloud: Cloud, shop: Shop, name: str, annotations: dict[str, str], **spec: Any) -> tuple[str, str]:
    """Apply a variant of the page's service. Gives its address and its load balancer's ID."""
    service = yaml.safe_load(cloud.file("service.yaml"))
    service["metadata"] = {"name": name, "annotations": annotations}
    service["spec"] |= spec
    made = shop.kubernetes.ensure_service(manifest=json.dumps(service), nodes=NODES)
    [ingress] = made["status"]["loadBalancer"]["ingress"]
    return ingress["ip"], made["metadata"]["annotations"][f"{ANNOTATION}load-balancer-id"]


def test_a_service_follows_its_nodes_and_its_changes(cloud: Cloud, shop: Shop) -> None:
    """Traffic reaches the nodes, only from the allowed ranges, and also through a service that shares the balancer."""
    address, balancer = apply(cloud, shop, "web", {})
    cloud.await_answers(NODES, address)
    shop.kubernetes.update_service(name="web", nodes=["worker"])
    cloud.await_answers(["worker"], address)
    assert apply(cloud, shop, "web", {}, loadBalancerSourceRanges=["192.0.2.0/24"]) == (address, balancer)
    assert cloud.fetch(address) == ""
    apply(cloud, shop, "web", {}, loadBalancerSourceRanges=[f"{switch.ADDRESS}/32"])
    cloud.await_answers(NODES, address)

    (cloud.folder / "www.pem").write_bytes(certificate_pem())
    cloud.ringstead(f"certificate add www {cloud.folder}/www.pem --project shop")
    [certificate] = cloud.ringstead.json("certificate list --project shop")
    secret = f"{cloud.ringstead.cluster.api_url}/keymanager/v1/secrets/{certificate['id']}"
    shared = {f"{ANNOTATION}load-balancer-id": balancer, f"{ANNOTATION}default-tls-container-ref": secret}
    shared[f"{ANNOTATION}x-forwarded-for"] = "true"
    ports = [{"protocol": "TCP", "port": 443, "nodePort": 30080}]
    assert apply(cloud, shop, "secure", shared, ports=ports) == (address, balancer)
    cloud.await_answers(NODES, address, 443, "https")
    shop.kubernetes.delete_service(name="secure")
    cloud.await_answers(NODES, address)
    shop.kubernetes.delete_service(name="web")
    assert balancer not in cloud.client.column("loadbalancer list", "id")
    assert address not in cloud.client.column("floating ip list", "Floating IP Address")


def test_an_internal_service_with_udp_and_the_proxy_protocol(cloud: Cloud, shop: Shop) -> None:
    """Its pools and health checks are those that the annotations and the traffic policy ask for."""
    internal = {"service.beta.kubernetes.io/openstack-internal-load-balancer": "true"}
    ports = [{"name": each.lower(), "protocol": each, "port": 53, "nodePort": 30053} for each in ("TCP", "UDP")]
    local = {"externalTrafficPolicy": "Local", "healthCheckNodePort": 30080, "sessionAffinity": "ClientIP"}

    def pools(balancer: str) -> set[tuple[str, str]]:
        found = (cloud.client.json(f"loadbalancer pool show {each}") for each in listed(balancer))
        check = "loadbalancer healthmonitor show {healthmonitor_id}"
        return {(each["protocol"], cloud.client.json(check.format(**each))["type"]) for each in found}

    def listed(balancer: str) -> list[str]:
        return cloud.client.column(f"loadbalancer pool list --loadbalancer {balancer}", "id")

    address, balancer = apply(cloud, shop, "dns", internal, ports=ports, **local)
    assert address.startswith("10.6.0.")
    assert pools(balancer) == {("TCP", "HTTP"), ("UDP", "UDP-CONNECT")}
    apply(cloud, shop, "dns", internal | {f"{ANNOTATION}proxy-protocol": "true"}, ports=ports[:1])
    assert pools(balancer) == {("PROXY", "TCP")}
    shop.kubernetes.delete_service(name="dns")


def test_deleting_the_cluster_leaves_nothing(cloud: Cloud, shop: Shop) -> None:
    """The cloud provider sees a node stop and go. This is the last test that uses the cluster."""
    cloud.ringstead.do("server stop worker --project shop")
    assert shop.kubernetes.node_state(name="worker") == "shut down"
    for name in NODES:
        shop.kubernetes.delete_machine(name=name)
        assert shop.kubernetes.node_state(name=name) == "gone"
    shop.kubernetes.delete_cluster()
    for kind in ("server", "volume", "loadbalancer", "floating ip", "router", "port"):
        assert cloud.client.json(f"{kind} list") == [], kind
    assert cloud.client.column("network list") == ["public"]
    assert set(cloud.client.column("security group list")) <= {"default"}


def node_image(folder: Path, settings: str) -> Path:
    """The demo image with the program `csi`, its settings, and the tools that it calls and BusyBox lacks."""
    raw, root = folder / "node.raw", folder / "root"
    root.mkdir()
    run("qemu-img", "convert", "-f", "qcow2", "-O", "raw", demo_image(), raw)
    run("debugfs", "-R", f"rdump / {root}", f"{raw}?offset={ROOT_AT}")
    shutil.copy(PROGRAMS / "csi", root / "usr/bin")
    (root / "etc/cloud.conf").write_text(settings)
    for name in ("blkid", "findmnt", "fsck", "fsck.ext4", "dumpe2fs", "mount", "umount"):
        program = shutil.which(name, path="/usr/sbin:/usr/bin")
        libraries = re.findall(r"=> (\S+)", subprocess.check_output(["ldd", program], text=True))
        (root / "opt").mkdir(exist_ok=True)
        shutil.copy(program, root / "opt")
        for library in libraries:
            if not (root / library[1:]).exists():
                shutil.copy(library, root / library[1:])
    with raw.open("r+b") as disk:
        disk.truncate(ROOT_AT)
        disk.truncate(NODE_IMAGE_BYTES)
        disk.seek(458)  # the size of the first partition
        disk.write(struct.pack("<I", (NODE_IMAGE_BYTES - ROOT_AT) // SECTOR_BYTES))
    size = f"{(NODE_IMAGE_BYTES - ROOT_AT) >> 20}M"
    run("mke2fs", "-qFt", "ext4", "-L", "demo-root", "-E", f"offset={ROOT_AT}", "-d", root, raw, size)
    run("qemu-img", "convert", "-f", "raw", "-O", "qcow2", raw, folder / "node.qcow2")
    return folder / "node.qcow2"


@pytest.fixture(scope="module")
def csi_sanity(cloud: Cloud) -> Iterator[Callable[..., int]]:
    """Runs csi-sanity with some variables, and gives the number of its tests that passed. None may fail."""
    (settings := cloud.folder / "cloud.conf").write_text(cloud.file("cloud.conf.in"))
    volume_type = yaml.safe_load(cloud.file("storage-class.yaml"))["parameters"]["type"]
    cloud.ringstead(f"image create node {node_image(cloud.folder, settings.read_text())} --project shop")
    cloud.ringstead("flavor create node --memory 512M --vcpus 1 --disk 256M")
    cloud.ringstead("network create nodes --overlay --subnet 10.7.0.0/24 --protection anti-spoofing --project shop")
    cloud.ringstead.do("server create node --flavor node --image node --network nodes --project shop")
    socket = cloud.folder / "csi.sock"
    ssh = [sys.executable, "-m", "ringstead", "server", "ssh", "node", "--project=shop", "--user=root"]
    ssh += [f"--data={cloud.ringstead.cluster.data}", f"--option=RemoteForward=10000 {socket}", "--"]

    def sanity(**variables: str) -> int:
        # The driver mounts the config drive on TMPDIR, and then removes that folder.
        variables |= {"TMPDIR": "/run/drive", "PATH": "/opt:/usr/sbin:/usr/bin", "VOLUME_TYPE": volume_type}
        words = ("env", *map("=".join, variables.items()), "csi", "sanity", "/etc/cloud.conf", "127.0.0.1:10000")
        with (log := cloud.folder / "sanity.log").open("w") as output:
            command = [*ssh, f"mkdir -p /run/drive; {shlex.join(words)}"]
            done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, check=False)
        print(log.read_text())
        assert done.returncode == 0
        for kind in ("volume", "volume snapshot", "volume backup"):
            until(lambda: cloud.client.json(f"{kind} list") == [], f"no {kind} is left")  # noqa: B023
        return int(re.findall(r"(\d+) Passed", log.read_text())[-1])

    with subprocess.Popen([PROGRAMS / "csi", "controller", settings, socket], env={}) as controller:
        try:
            until(socket.exists, "the controller service listens")
            yield sanity
        finally:
            controller.kill()


def test_csi_sanity(csi_sanity: Callable[..., int]) -> None:
    """All tests pass but one, which no cloud can pass: without a limit, the driver does not send the token."""
    assert csi_sanity(SKIP="ListVolumes should fail when an invalid starting_token") == 73


def test_csi_snapshots_as_backups(cloud: Cloud, csi_sanity: Callable[..., int]) -> None:
    """With the page's snapshot class, a volume is backed up and restored."""
    kind = yaml.safe_load(cloud.file("snapshot-class.yaml"))["parameters"]["type"]
    assert csi_sanity(SNAPSHOT_TYPE=kind, FOCUS="should create volume from an existing source snapshot") == 1
