"""HAProxy accepts the largest and oddest load balancers that the controller does."""

import subprocess

import pytest
import trustme

from scheduler.drivers.network_plan import Balancer, HealthCheck, Interface, Listener, Member, Pool
from scheduler.libvirt.network.balancers import haproxy
from scheduler.libvirt.network.namespaces import ENVIRONMENT
from scheduler.networks.balancers.rules import CERTIFICATES_MAX
from tests.support.network_hosts import mac_of, needs_network_hosts

pytestmark = [pytest.mark.cluster, needs_network_hosts]

PEM = trustme.CA().issue_cert("shop.example").private_key_and_cert_chain_pem.bytes().decode()
LARGEST = (1 << 31) - 1
FRONT = Listener("front", "HTTP", 80, "back")
MEMBERS = (Member("a", "fd00::2", 80, 0, backup=True), Member("b", "fd00::", 80, 256))
CASES = {
    "certificates": (
        Listener("front", "TERMINATED_HTTPS", 443, "back", certificates=(PEM,) * CERTIFICATES_MAX),
        Pool("back", "HTTP"),
    ),
    "monitor addresses": (
        FRONT,
        Pool(
            "back",
            "HTTP",
            members=(Member("a", "fd00::2", 80, monitor_port=81), Member("b", "fd00::3", 80, monitor_address="fd00::")),
            check=HealthCheck("TCP"),
        ),
    ),
    "largest": (
        Listener("front", "HTTP", 65535, "back", (), LARGEST, ("X-Forwarded-For",) * 2, LARGEST, LARGEST, LARGEST),
        Pool(
            "back",
            "PROXYV2",
            "SOURCE_IP_PORT",
            MEMBERS,
            HealthCheck(
                "HTTPS", 86400, 86400, 10, 10, "CONNECT", "/%a%;(*)".ljust(2048, "a"), "000,999", "a." * 126 + "a"
            ),
            "APP_COOKIE",
            "_" * 255,
        ),
    ),
    "smallest": (
        Listener("front", "TCP", 1, "back", (), 0, (), 0, 0, 0),
        Pool("back", "HTTP", "SOURCE_IP", (), HealthCheck("HTTP", 1, 1, 1, 1, codes="000-999"), "SOURCE_IP"),
    ),
    "udp": (Listener("front", "UDP", 80, "back"), Pool("back", "UDP", "SOURCE_IP", MEMBERS, HealthCheck("HTTP"))),
}


@pytest.mark.parametrize("case", CASES)
def test_haproxy_accepts_it(tmp_path, case):
    """HAProxy's own check passes."""
    listener, pool = CASES[case]
    balancer = Balancer("lb", Interface("lan", mac_of("lb"), ("fd00::9/64",)), (), (listener,), (pool,))
    for name, text in haproxy.files(balancer, (), tmp_path, tmp_path)[0].items():
        (tmp_path / name).write_text(text)
    command = ("haproxy", "-c", "-f", tmp_path / haproxy.CONFIG_FILE)
    done = subprocess.run(command, env=ENVIRONMENT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
