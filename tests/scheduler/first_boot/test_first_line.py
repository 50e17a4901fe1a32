"""User data that cloud-init would ignore."""

from __future__ import annotations

import base64
import gzip
import json
import sys
from pathlib import Path

import pytest

from scheduler.errors import RequestError
from scheduler.first_boot.user_data import check_user_data
from tests.scheduler.first_boot.test_drive import CLOUD_INIT, needs_cloud_init, run

BODY = b"packages: [nginx]\n"
CONFIG = b"#cloud-config\n" + BODY
SCRIPT = b"#!/bin/sh\ntrue\n"
JINJA = b"## template: jinja\n"
MIME = b"Content-Type: multipart/mixed;\n boundary=b\nMIME-Version: 1.0\n\n--b\n\n%b\n--b--\n" % CONFIG
ARCHIVE = b"#cloud-config-archive\n- content: '#!/bin/sh'\n"
REPAIRED = {
    b"---\n" + CONFIG: CONFIG,
    b"--- " + CONFIG: CONFIG,
    f"%YAML 1.1\n---\n{CONFIG.decode()}".replace("\n", "\r\n").encode("utf-16"): CONFIG,
    b"# licence\n\n---\n" + CONFIG: b"#cloud-config\n# licence\n\n" + BODY,
    **{
        f"{header}\n".encode() + BODY: CONFIG
        for header in ("#cloud_config", "## Cloud Config", "cloud-config", "#cloud\u2013config", "\u200b#cloud-config")
    },
    b"# licence\n" + SCRIPT: b"#!/bin/sh\n# licence\ntrue\n",
    **{start + SCRIPT[2:]: SCRIPT for start in (b"!#", b"# !", b"#", b"---\n#!")},
    b"##template:jinja\n" + CONFIG: JINJA + CONFIG,
    b"---\n" + JINJA + CONFIG: JINJA + CONFIG,
    JINJA + b"---\n" + CONFIG: JINJA + CONFIG,
    b"# licence\n#cloud-boothook\n" + SCRIPT: b"#cloud-boothook\n# licence\n" + SCRIPT,
    b"---\n" + ARCHIVE: ARCHIVE,
    b"\n" + MIME: MIME,
    MIME.replace(b"MIME-Version: 1.0\n", b""): MIME,
    b"\xef\xbb\xbf" + ARCHIVE: ARCHIVE,
}
REFUSED = {
    b"# web servers\n---\nhostname: web\n" + BODY: "add the first line",
    b"#cloud-confg\n" + BODY: "add the first line",
    JINJA + BODY: "add the first line",
    b"```yaml\n" + CONFIG + b"```\n": "remove the ```",
    b'"' + CONFIG + b'"': "remove the quotes",
    **{
        encode(each): "base64"
        for each in (
            CONFIG,
            JINJA + CONFIG,
            MIME,
            *((CONFIG + b"\n" * count).decode().encode("utf-16") for count in range(3)),
            gzip.compress(CONFIG, mtime=0),
            b"\n#! /bin/sh\nls",
            b"---\n" + CONFIG,
        )
        for encode in (base64.b64encode, base64.encodebytes, lambda data: base64.b64encode(base64.b64encode(data)))
    },
    CONFIG.replace(b"\n", b"\\n"): "one line",
    CONFIG.replace(b"\n", b" "): "one line",
    CONFIG + "hostname:\u00a0web\n".encode(): "line 3: .* no-break space",
    CONFIG + b"password: !secret\n": "line 3: put a value",
    CONFIG + b"hostname: {{ v1.region }}\n": "line 3: .* jinja",
    CONFIG + b"expiredate: 2030-02-30\n": "line 3: this date",
    b"\n---\n" + CONFIG + b"\ta: 1\n": "line 5",
}
UNCHANGED = (
    MIME,
    gzip.compress(b"---\n" + CONFIG, mtime=0),
    bytes(range(256)),
    b"---\r\n# Talos\r\nversion: v1alpha1\r\nmachine: {}\r\n",
    b"variant: fcos\npasswd:\n  users: []\n",
    b"apiVersion: v1\nkind: Config\nusers: []\n",
    b"hostname: web\nrole: db\n",
    b"#alpine-config\n" + BODY,
    "#ps1_sysnative\r\n#!/bin/sh\r\n".encode("utf-16"),
    b"rem cmd\r\ndir\r\n",
    b"<powershell>\r\n#cloud-config\r\n</powershell>",
    b"#!/bin/sh\n#cloud-config\n",
    b"#cloud-config\n---\na: !!binary eA==\nb: 2030-02-28\n",
    JINJA + b"{% set a = 1 %}\n" + CONFIG,
    JINJA + b"\n#cloud-boothook\n" + SCRIPT,
    JINJA + b"\n#cloud-config for web servers\n" + BODY,
    ARCHIVE.replace(b"archive", b"ARCHIVE"),
    b"# Cloud config\n[Global]\nregion = one\n",
    b"# Cloud config\r\nversion: v1alpha1\r\nmachine: {}\r\n",
    b"# licence\n#alpine-config\n" + BODY,
    base64.b64encode(b"any text"),
    base64.b64encode(b"#!" + bytes(range(30))),
)


def test_a_misplaced_or_misspelled_header_is_repaired() -> None:
    """The command and the controller both check, so a second check changes nothing."""
    for given, wanted in REPAIRED.items():
        assert check_user_data(given) == check_user_data(wanted) == wanted


def test_what_cannot_be_repaired_is_refused() -> None:
    """Line numbers are those of the user's file."""
    for given, cause in REFUSED.items():
        with pytest.raises(RequestError, match=cause):
            check_user_data(given)


def test_valid_data_and_data_for_other_programs_is_unchanged() -> None:
    """It passes byte for byte."""
    assert tuple(map(check_user_data, UNCHANGED)) == UNCHANGED


@needs_cloud_init
def test_cloud_init_agrees() -> None:
    """It ignores everything that is repaired or refused, and uses every repaired form."""
    wanted = dict.fromkeys([*REPAIRED, *REFUSED], False) | dict.fromkeys(REPAIRED.values(), True)
    script = Path(__file__).with_name("classify_with_cloud_init.py")
    used = json.loads(run(sys.executable, script, CLOUD_INIT, *(each.hex() for each in wanted)))
    assert dict(zip(wanted, used, strict=True)) == wanted
