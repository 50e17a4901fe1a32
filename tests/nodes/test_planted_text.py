"""A drive without the master key reveals no guest's data: texts that a real guest stores are in no file of any node."""

from __future__ import annotations

import secrets
from pathlib import Path

import pytest

from tests.nodes.cloud_site import FLOATING, SERVER, CloudSite, open_cloud_site
from tests.nodes.test_failover import curl
from tests.nodes.test_tpm import MOUNT, VARIABLE, listen, tpm2
from tests.support.hosts import needs_hosts
from tests.support.planted import search
from tests.support.sizes import full_size_only
from tests.support.tpm import needs_swtpm

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.slow,
    needs_hosts,
    needs_swtpm,
    full_size_only,
    pytest.mark.timeout(2400),
]

HARDWARE = "--firmware uefi --tpm --storage ring"
FOUND_IF_PLAIN = {
    "disk": {"ring"},
    "config drive": {"ring"},
    "TPM": {"host's folder"},
    "UEFI variable": {"host's folder"},
    "console": {"host's folder"},
    "object": {"devices"},
}
"""Where each text is without encryption. The server's backup is on the devices, but a new cluster encrypts it."""


def new_texts(site: CloudSite) -> dict[str, str]:
    """Make a text for each place, and the file of user data with the config drive's."""
    texts = {place: f"planted-{secrets.token_hex(12)}" for place in FOUND_IF_PLAIN}
    user_data(site).write_text(f"#!/bin/sh\n# {texts['config drive']}\n")
    return texts


def user_data(site: CloudSite) -> Path:
    return site.hosts.folder / "user-data"


def s3(site: CloudSite, path: str, *options: str) -> str:
    """The answer to a request that succeeds."""
    keys = site.credentials()
    user = f"{keys['AWS_ACCESS_KEY_ID']}:{keys['AWS_SECRET_ACCESS_KEY']}"
    signed = ("--aws-sigv4", "aws:amz:us-east-1:s3", "--user", user, "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD")
    answer = curl(site, f"https://{site.nodes[0].address}:8080/{path}", "--max-time", "60", *signed, *options)
    assert answer, path
    return answer


def plant(site: CloudSite, texts: dict[str, str], name: str) -> None:
    """Store the texts and read them back, and then make a snapshot and a backup."""
    with site.session() as guest:
        guest(f"echo {texts['disk']} >/root/planted; echo {texts['console']} >/dev/ttyS0")
        guest(MOUNT)
        guest(rf"printf '\7\0\0\0{texts['UEFI variable']}' >/run/value; dd if=/run/value of={VARIABLE.format(0)}; sync")
        tpm2(site, f"nvdefine 1 -s {len(texts['TPM'])}")
        tpm2(site, "nvwrite 1 -i -", texts["TPM"])
        assert tpm2(site, f"nvread 1 -s {len(texts['TPM'])}") == texts["TPM"]
        assert guest(f"cat {VARIABLE.format(0)}").endswith(texts["UEFI variable"])
        assert texts["disk"] in guest("cat /root/planted")
        guest(f"grep -q {texts['config drive']} /dev/vdb")
    s3(site, name, "-X", "PUT")
    s3(site, f"{name}/object", "-X", "PUT", "--data-binary", texts["object"])
    assert s3(site, f"{name}/object").endswith(texts["object"])
    one = site.nodes[0]
    assert texts["console"] in one(f"server log {SERVER}")
    one(f"server snapshot {SERVER} {name} --wait")
    one(f"backup create {SERVER} --name {name} --wait")


def found(site: CloudSite, texts: dict[str, str]) -> dict[str, set[str]]:
    """Say where each text is. The devices are searched, and all of the hosts' folders."""
    names = {text.encode(): name for name, text in texts.items()}
    places: dict[str, set[str]] = {name: set() for name in texts}
    for node in site.nodes:
        for _, text in search(names, site.hosts.folder / f"disk{node.number}"):
            places[names[text]].add("devices")
        folder = node.state.with_name("ringstead-compute")
        for path, text in search(names, folder):
            places[names[text]].add("ring" if path.is_relative_to(folder / "disks") else "host's folder")
    print(places)
    return places


def test_planted_texts_are_found_only_without_encryption() -> None:
    """The first server is searched for while it runs, and the second shows that the search finds each text."""
    with open_cloud_site(before_start=listen) as site:
        one = site.nodes[0]
        one("key encrypt-all on")
        texts = new_texts(site)
        site.add_guest(f"{HARDWARE} --user-data {user_data(site)}", memory="256M")
        plant(site, texts, "encrypted")
        assert found(site, texts) == {place: set() for place in texts}

        one(f"server delete {SERVER} --wait")
        one("key encrypt-all off")
        one("volume ring set --no-encrypt")
        texts = new_texts(site)
        options = f"--flavor demo --image demo --network lan --security-group ssh --ssh-key {site.key}.pub"
        one(f"server create {SERVER} {options} {HARDWARE} --user-data {user_data(site)} --wait")
        one(f"floating-ip attach {FLOATING} {SERVER}")
        plant(site, texts, "plain")
        assert found(site, texts) == FOUND_IF_PLAIN
