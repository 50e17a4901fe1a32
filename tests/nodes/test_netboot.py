"""The boot service of real nodes, with real dnsmasq, and what the controller learns of them."""

from __future__ import annotations

import base64
import json
import os
import re
import signal
import socket
import ssl
import subprocess
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

import pytest

from ringstead.commands.access import open_store
from ringstead.node.netboot.launcher import find_dnsmasq
from ringstead.node.state import Node
from ringstead.node.tokens import Token
from ringstead.processes.life import one_failure
from ringstead.services.controller.images import StoreImages
from ringstead.services.controller.machines import ClusterMachineServices
from ringstead.settings.cluster_key import cluster_keys
from scheduler.errors import RequestError
from scheduler.formats.installer_protocol import CALL_BYTES_MAX, Download
from scheduler.metal.image.manifest import OPTIONS_BYTES
from scheduler.metal.installer.cluster import Cluster
from scheduler.records.types import ImageRecord, ImageState
from tests.nodes.site import QUICK, Host, Site, open_site, tokens_in, until
from tests.support.netboot import OPTIONS_AT, discover, lease, random_build

T = TypeVar("T")
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    pytest.mark.skipif(find_dnsmasq() is None, reason="dnsmasq is not installed"),
]
CHOICE = "/choice.ipxe?mac=02-00-00-00-00-01&uuid="


def curl(site: Site, url: str, *options: str, body: bytes = b"") -> tuple[int, bytes]:
    """The status and the body that the client gets."""
    trust = ("--cacert", str(site.hosts[0].state / "tls/ca.pem"), "--noproxy", "*")
    command = ["ip", "netns", "exec", site.client.namespace, "curl", "-s", "-m60", "-w%{http_code}", *trust, *options]
    said = subprocess.run([*command, url], input=body, capture_output=True, check=False).stdout
    return int(said[-3:]), said[:-3]


def ask_site(site: Site, host: Host, question: Callable[[ClusterMachineServices], Awaitable[T]]) -> T:
    """Ask as that node's controller would."""
    settings = Node.load(host.folder / "node.toml").proxy()

    async def ask() -> T:
        async with open_store(settings) as store:
            return await question(ClusterMachineServices(settings, store, cluster_keys(settings.cluster_key_file)))

    with one_failure():
        return site.network.machines[site.hosts.index(host)].run(ask)


def findings(host: Host) -> str:
    return host.run("status", code=None)


def dnsmasq_pid(host: Host) -> int:
    """0 if none runs there."""
    pids = subprocess.run(["ip", "netns", "pids", host.namespace], capture_output=True, text=True, check=True).stdout
    for pid in pids.split():
        with suppress(OSError):
            if Path(f"/proc/{pid}/comm").read_text() == "dnsmasq\n":
                return int(pid)
    return 0


def test_one_node_serves_files_calls_and_proxy_dhcp(tmp_path: Path) -> None:
    """From no installer to its replacement, with each problem shown on the way."""
    first, second = tmp_path / "first", tmp_path / "second"
    random_build(first)
    random_build(second, "2.0")
    with open_site(tmp_path, 1) as site:
        (one,) = site.hosts
        plain, secure = f"http://{one.address}:6302", f"https://{one.address}:6303"
        one.init(one.disk(), *QUICK)
        assert "no installer" in one.run("machine", "image", "--usb", "stick", code=1)
        assert not (one.folder / "stick").exists()
        assert "no installer" in one.run("machine", "netboot", "on", "--interface", "eth0")
        assert "there is no installer" in findings(one)
        assert curl(site, f"{plain}/boot.ipxe")[0] == 0
        assert not dnsmasq_pid(one)

        async def take_port() -> socket.socket:
            return socket.create_server((one.address, 6303))

        with site.network.machines[0].run(take_port):
            assert "port 6303: Address already in use" in one.run("machine", "image", "--from", first)
            assert f"machines cannot boot from {one.address}" in findings(one)
        assert one.json("machine", "netboot", "show")["nodes"][0]["dhcp"] == "proxy"
        os.kill(killed := dnsmasq_pid(one) or pytest.fail("no dnsmasq runs"), signal.SIGKILL)
        until(lambda: dnsmasq_pid(one) not in (0, killed))
        service = ask_site(site, one, ClusterMachineServices.boot_service)
        assert service.system is not None
        assert (service.interface, service.is_own_dhcp, service.system_bytes) == ("eth0", False, 8 << 30)
        check_proxy_dhcp(site, first)
        check_script_and_iso(site, first, service.iso_url)
        check_downloads(site, service.system.path, (first / "system").read_bytes())

        post = ("--data-binary", "@-")
        status, reply = curl(
            site, f"{secure}/call", *post, body=json.dumps({"secret": "s" * 64, "inventory": {}}).encode()
        )
        assert (status, json.loads(reply)["order"]) == (200, None)
        assert curl(site, f"{secure}/call", *post, body=b"\xff{")[0] == 400
        assert curl(site, f"{secure}/call", *post, body=bytes(CALL_BYTES_MAX + 1))[0] == 413
        assert curl(site, f"{plain}/call", *post)[0] == 405

        (second / "system").write_bytes(b"cut short")
        assert "does not match its manifest" in one.run("machine", "image", "--from", second, code=1)
        assert ask_site(site, one, ClusterMachineServices.boot_service) == service
        random_build(tmp_path / "third", "3.0")
        assert "Ringstead 3.0" in one.run("machine", "image", "--from", tmp_path / "third")
        assert curl(site, f"{plain}/vmlinuz")[1] == (tmp_path / "third/vmlinuz").read_bytes()
        assert curl(site, secure + service.system.path)[1] == (first / "system").read_bytes()

        assert "only controller" in ask_site(site, one, lambda it: it.why_not_stop("n1", loses_system=True))
        settings = one.folder / "node.toml"
        settings.write_text(re.sub(r"run_controller = true", "run_controller = false", settings.read_text()))
        one.run("node", "restart", "--controller")
        assert curl(site, f"{secure}/call", *post, body=b"{}")[0] == 503
        assert b"no controller answers" in curl(site, plain + CHOICE)[1]

        assert "it has no eth9" in one.run("machine", "netboot", "on", "--interface", "eth9", code=1)
        assert "no running node has the interface eth9" in findings(one)
        one.run("machine", "netboot", "on", "--interface", "eth0", "--range", "10.9.0.1-10.9.0.9", code=1)
        assert "10.9.0.1 is not a machine's address in 10.213.0.0/24" in findings(one)
        one.run("machine", "netboot", "off")
        assert "boot" not in findings(one).replace(str(tmp_path), "")
        assert not dnsmasq_pid(one)
        assert curl(site, f"{plain}/boot.ipxe")[0] == 200


def check_proxy_dhcp(site: Site, build: Path) -> None:
    address = site.hosts[0].address
    (offer,) = discover(site.client, 1, is_ipxe=True)
    assert (offer.address, offer.file) == ("0.0.0.0", f"http://{address}:6302/boot.ipxe")
    assert b"Ringstead" in discover(site.client, 1)[0].options[43]
    for name in ("undionly.kpxe", "snponly.efi"):
        assert curl(site, f"tftp://{address}/{name}")[1] == (build / name).read_bytes()


def check_script_and_iso(site: Site, build: Path, iso_url: str) -> None:
    (one,) = site.hosts
    plain, authority = f"http://{one.address}:6302", ssl.PEM_cert_to_DER_cert((one.state / "tls/ca.pem").read_text())
    options = f"quiet ringstead.servers={one.address}:6303 ringstead.ca={base64.b64encode(authority).decode()}"
    script = curl(site, plain + CHOICE)[1].decode()
    assert f"{options} BOOTIF=01-02-00-00-00-00-01 " in script
    for path in re.findall(r"^(?:kernel|initrd) (\S+)", script, re.MULTILINE):
        assert curl(site, plain + path) == (200, (build / Path(path).name).read_bytes())
    assert curl(site, f"{plain}/choice.ipxe?mac=02-00-00-00-00-01%0Ashell")[0] == 400
    assert curl(site, f"{plain}/system")[0] == 404

    iso, stored = curl(site, iso_url)[1], (build / "installer.iso").read_bytes()
    patch = f"set options='{options}'".encode().ljust(OPTIONS_BYTES, b"\n")
    assert iso == stored[:OPTIONS_AT] + patch + stored[OPTIONS_AT + OPTIONS_BYTES :]
    assert curl(site, iso_url, f"-r{OPTIONS_AT + 4}-{OPTIONS_AT + 10}") == (206, b"options")
    assert curl(site, iso_url, f"-r{len(iso)}-")[0] == 416

    def served(client: str) -> int | None:
        return ask_site(site, one, lambda cluster: cluster.served_count([client]))

    assert served(site.client.address) == len(iso) + len(b"options")
    assert (bool(served("02:00:00:00:00:01")), served("02:00:00:00:00:99")) == (True, 0)
    for tls in (("--tlsv1.3",), ("--tls-max", "1.2", "--ciphers", "ECDHE-ECDSA-AES256-GCM-SHA384")):  # as OpenBMC's
        assert curl(site, iso_url.replace("http", "https", 1), *tls) == (200, iso)
    assert b"Content-Length: %d\r\n" % len(iso) in curl(site, iso_url, "--head")[1]
    one.run("machine", "image", "--usb", "stick", "--address", "10.213.0.77/24", "--gateway", "10.213.0.254")
    assert f"{options} ringstead.ip=10.213.0.77/24,10.213.0.254'".encode() in (one.folder / "stick").read_bytes()
    assert "exists" in one.run("machine", "image", "--usb", "stick", code=2)


def check_downloads(site: Site, path: str, system: bytes) -> None:
    (one,) = site.hosts
    secure = f"https://{one.address}:6303"
    assert curl(site, secure + path, "-r1000-") == (206, system[1000:])
    assert curl(site, secure + path.replace("system", "initrd"))[0] == 404
    assert curl(site, f"http://{one.address}:6302{path}")[0] == 404
    assert curl(site, f"http://{one.address}:6303{path}")[0] != 200

    async def pieces() -> Any:
        yield system

    async def save(asked: ClusterMachineServices) -> str:
        size_bytes, md5 = await StoreImages(asked._store, segment_bytes=1).save("an image.raw", pieces())
        image = ImageRecord("i", "i", ImageState.READY, "raw", size_bytes, size_bytes, "", md5, 0.0)
        return asked.download(replace(image, object_name="an image.raw")).path

    assert curl(site, secure + ask_site(site, one, save)) == (200, system)


def test_installations_go_on_through_a_rotation(tmp_path: Path) -> None:
    """What was handed out before it counts for the grace. What is handed out during the grace outlasts it."""
    random_build(tmp_path / "build")
    with open_site(tmp_path, 2) as site:
        one, two = site.hosts
        one.init(one.disk(), "--no-controller", *QUICK)
        one.run("machine", "image", "--from", tmp_path / "build")

        def authorities() -> str:
            iso = curl(site, f"http://{one.address}:6302/installer.iso")[1]
            return next(iter(re.findall(rb"ringstead\.ca=([\w+/=]+)", iso)), b"").decode()

        def system() -> Download:
            return ask_site(site, one, ClusterMachineServices.boot_service).system

        def downloads(ca: str, download: Download) -> bool:
            async def fetch() -> bool:
                with suppress(OSError), Cluster([f"{one.address}:6303"], ca).request(0, "GET", download.path, None, {}):
                    return True
                return False

            return site.client.run(fetch)

        old_ca, old_system = authorities(), system()
        one.run("key", "cluster", "rotate")
        until(lambda: len(authorities()) > 1.5 * len(old_ca))
        both_cas, new_system = authorities(), system()
        assert (downloads(old_ca, old_system), downloads(both_cas, new_system)) == (True, True)
        two.join(ask_site(site, one, ClusterMachineServices.invite)[0], "z2", two.disk(), "--no-controller")

        one.run("key", "cluster", "finish")
        until(lambda: not downloads(old_ca, new_system))
        assert (downloads(both_cas, new_system), downloads(both_cas, old_system)) == (True, False)
        assert downloads(authorities(), new_system)

        assert ask_site(site, one, ClusterMachineServices.why_not_invite) == ""
        one.run("node", "revoke", "n2", "--yes")
        assert "could still forge a login" in ask_site(site, one, ClusterMachineServices.why_not_invite)
        with pytest.raises(RequestError, match="could still forge a login"):
            ask_site(site, one, ClusterMachineServices.invite)


def test_nodes_share_a_range_and_pass_a_share_on_with_its_leases(tmp_path: Path) -> None:
    """No address is offered twice, before or after a node is lost. The controller knows which node may stop."""
    random_build(tmp_path / "build")
    with open_site(tmp_path, 4) as site:
        one, two, three, four = site.hosts
        tokens = one.init(one.disk(), "--no-controller", *QUICK)
        one.run("machine", "image", "--from", tmp_path / "build")
        # The shares are .1 to .6, .7 to .12 and .13 to .18. The nodes have .1 to .4, and the router .5.
        leased = ("--range", "10.213.0.1-10.213.0.18", "--gateway", site.client.address)
        one.run("machine", "netboot", "on", "--interface", "eth0", *leased)
        for words in ("eth0 down", "eth0 name lan0", "lan0 up"):  # as on an installed node
            subprocess.run(["ip", "-n", three.namespace, "link", "set", *words.split()], check=True)
        for host, token in ((two, tokens[0]), (three, tokens[1]), (four, tokens_in(one.run("node", "token"))[0])):
            host.join(token, "z2", host.disk(), "--no-controller")
            shown = [node["dhcp"] for node in host.json("machine", "netboot", "show")["nodes"]]
        assert shown == ["10.213.0.1-10.213.0.6", "10.213.0.7-10.213.0.12", "10.213.0.13-10.213.0.18", ""]
        until(lambda: all(discover(site.client, 3, mac=mac)[0].address == "10.213.0.6" for mac in range(1, 9)))
        for arch, file in ((0, "undionly.kpxe"), (7, "snponly.efi"), (9, "snponly.efi")):
            assert {offer.file for offer in discover(site.client, 3, arch=arch)} == {file}
        offer = discover(site.client, 3, is_ipxe=True)[1]
        assert (offer.file, offer.options[3]) == (f"http://{two.address}:6302/boot.ipxe", bytes((10, 213, 0, 5)))
        assert 6 not in offer.options

        taken = []
        for mac in range(1, 6):
            lease(site.client, offer := discover(site.client, 3, mac=mac)[1], mac)
            taken.append(offer.address)
        discover(site.client, 3, mac=9)  # with each line of its log, a node learns its leases
        two.run("machine", "netboot", "show")  # which has each node poll
        with pytest.raises(RequestError, match="is running"):
            ask_site(site, one, lambda it: it.invite(replaces="n2"))
        two.kill()
        until(lambda: not dnsmasq_pid(two))
        assert [offer.server for offer in discover(site.client, 2, mac=9)] == [one.address, three.address]
        check_site_without_n2(site)

        one.run("node", "leave", "n2", "--dead", "--yes")
        assert [discover(site.client, 3, mac=mac)[2].address for mac in range(1, 6)] == taken
        assert discover(site.client, 3, mac=9)[2].address not in taken
        assert one.json("machine", "netboot", "show")["nodes"][2]["dhcp"] == "10.213.0.7-10.213.0.12"


def check_site_without_n2(site: Site) -> None:
    async def check(asked: ClusterMachineServices) -> None:
        nodes = [(node.name, node.zone, node.is_in_ring, node.is_up) for node in await asked.nodes()]
        assert nodes[:3] == [("n1", "z1", True, True), ("n2", "z2", False, False), ("n3", "z2", False, True)]
        assert await asked.why_not_stop("n2", loses_system=True) == ""
        assert await asked.why_last_copies("n2") == ""
        assert "without it" in await asked.why_not_stop("n1", loses_system=False)
        tokens = [Token.parse(text) for text in await asked.invite(reinstalls="n2")]
        assert [token.address for token in tokens] == [site.hosts[number].address for number in (0, 2, 3)]
        assert len({token.secret for token in tokens}) == 1
        swaps = [await asked.swap_mark("m", *pair) for pair in (("x", "y"), ("", "a"), ("", "b"), ("a", "c"))]
        assert [*swaps, await asked.read_mark("m"), await asked.read_mark("other")] == ["", "a", "a", "c", "c", ""]

    ask_site(site, site.hosts[0], check)
