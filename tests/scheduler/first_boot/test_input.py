"""Keys, user data and host names as people give them."""

from __future__ import annotations

import gzip
from pathlib import Path

import pytest
from hypothesis import given, seed, strategies

from scheduler.errors import RequestError
from scheduler.first_boot.guest import check_hostname, hostname_for
from scheduler.first_boot.keys import generate, public_keys
from scheduler.first_boot.user_data import DEPTH_MAX, VALUES_MAX, check_user_data
from tests.scheduler.first_boot.test_drive import run

PUBLIC, PRIVATE = generate("ann")


@pytest.mark.parametrize("kind", ["ed25519", "ecdsa", "rsa -b 1024"])
def test_keys_agree_with_ssh_keygen(kind: str, tmp_path: Path) -> None:
    """OpenSSH lines and RFC 4716 blocks, with CRLF and blank lines, have the fingerprint that OpenSSH computes."""
    run("ssh-keygen", "-t", *kind.split(), "-N", "", "-f", tmp_path / "key")
    public = tmp_path / "key.pub"
    for text in (public.read_text(), run("ssh-keygen", "-ef", public)):
        (key,) = public_keys(f"\ufeff\n{text}\n".replace("\n", "\r\n"))
        assert key.fingerprint == run("ssh-keygen", "-lf", public).split()[1]


BAD_KEYS = {
    "private key": PRIVATE,
    "cut off": PUBLIC.line[:52],
    "damaged": PUBLIC.line.replace("ssh-ed25519", "ssh-rsa"),
    "line 2 is not": f"{PUBLIC.line}\nhello",
    "empty": "# nothing\n",
    "control characters": f"{PUBLIC.line}\x1b[2J",
    "64 KiB": "x" * 70_000,
    "more than 64 SSH keys": "".join(f"ssh-rsa AAAA{n}\n" for n in range(65)),
}


@pytest.mark.parametrize("cause", BAD_KEYS)
def test_a_malformed_key_is_refused_with_its_cause(cause: str) -> None:
    """The message says what is wrong and repeats nothing of the key."""
    with pytest.raises(RequestError, match=cause) as refused:
        public_keys(BAD_KEYS[cause])
    assert "AAAA" not in str(refused.value)


def test_a_repeated_key_counts_once() -> None:
    """Whatever its comments are."""
    assert len(public_keys("".join(f"{PUBLIC.line} {n}\n" for n in range(65)))) == 65


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("text", ["#cloud-config\nfinal_message: grüezi\n", "#!/bin/sh\ntrue\n", "#cloud-config\n"])
def test_user_data_saved_on_windows_is_the_same(text: str, encoding: str) -> None:
    """Marks, UTF-16, CRLF and a blank first line make no difference."""
    assert check_user_data(f"\n{text}".replace("\n", "\r\n").encode(encoding)) == text.encode()


def test_other_user_data_is_unchanged() -> None:
    """Compressed data, other agents' formats and a script's binary payload pass byte for byte."""
    for data in (gzip.compress(b"x"), b'{"ignition": {}}\r\n', b"#ps1\r\ndir\r\n", b"#!/bin/sh\nexit\n\xff\r\n"):
        assert check_user_data(data) == data


BAD_USER_DATA = {
    "line 3": b"#cloud-config\nusers:\n\t- ann\n",
    "space after the colon": b"#cloud-config\nhostname:web\n",
    "add the first line": b"packages:\n  - nginx\n",
    "not UTF-8": b"#cloud-config\na: \xfc\n",
    "nested": b"#cloud-config\na: " + b"[" * 5000,
    "64 KiB": bytes(65537),
    "64 levels": b"#cloud-config\na:\n" + b"- " * DEPTH_MAX + b"x",
    "nested more": b"#cloud-config\na: [" + (b"[" * 63 + b"]" * 63 + b",") * 500 + b"]",
    "expand to more than 100,000": b"#cloud-config\n0: &a0 x\n"
    + b"".join(b"%d: &a%d [%b]\n" % (n + 1, n + 1, b"*a%d," % n * 10) for n in range(5)),
    "not valid YAML": b'#cloud-config\na: "\\UFFFFFFFF"\n',
    "check indentation": b'#cloud-config\na: "\\U00110000"\n',
    "inside its own anchor": b"#cloud-config\na: &a [*a]\n",
    "line 2, column 4": b"#cloud-config\na: *unknown\n",
    "line 3, column 1": b"#cloud-config\na: 1\n---\nb: 2\n",
}


@pytest.mark.parametrize("cause", BAD_USER_DATA)
def test_user_data_that_would_be_ignored_is_refused(cause: str) -> None:
    """With its cause."""
    with pytest.raises(RequestError, match=cause):
        check_user_data(BAD_USER_DATA[cause])


ANCHORS = b"""#cloud-config
users:
  - &admin {name: ann, groups: [sudo, adm], shell: /bin/bash}
  - <<: *admin
    name: bob
network: {ethernets: {eth0: {routes: [{to: default, via: 192.0.2.1}], nameservers: &dns {addresses: [192.0.2.2]}}}}
resolv_conf: *dns
write_files:
  - path: /etc/deep.json
    content: |
      %b
runcmd:
  - [sh, -c, "echo '%b'"]
""" % (b"[" * 100, b"{" * 100)


def test_cloud_config_within_the_limits_is_unchanged() -> None:
    """Anchors, merges and the deepest nesting pass, and brackets in a text do not count."""
    deepest = b"#cloud-config\n" + b"{a: " * DEPTH_MAX + b"}" * DEPTH_MAX
    for data in (ANCHORS, deepest, b"#cloud-config\na:\n" + b"- " * (DEPTH_MAX - 1) + b"x"):
        assert check_user_data(data) == data


def test_too_many_values_are_refused() -> None:
    """The mapping, its key and the list count too."""
    with pytest.raises(RequestError, match="more than 10,000 YAML keys and values"):
        check_user_data(b"#cloud-config\na: [" + b"x," * (VALUES_MAX - 2) + b"]")


@seed(1)
@given(strategies.text(max_size=63))
def test_every_server_name_gives_a_host_name(name: str) -> None:
    """One that would be accepted if it were typed."""
    assert check_hostname(hostname_for(name)) == hostname_for(name)
