"""Runs the commands that the console shows for a bucket's user, with the real clients."""

from __future__ import annotations

import html
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote

import pytest

PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
_MISSING = [name for name in ("aws", "rclone", "restic") if not shutil.which(name, path=PATH)]
needs_clients = pytest.mark.skipif(bool(_MISSING), reason=f"{', '.join(_MISSING)} is not installed")


def keys_in(shown: str) -> dict[str, str]:
    """As boto3 takes them."""
    return {name.lower(): value for name, value in re.findall(r"export (AWS_\w*ACCESS\w+)=(\w+)", shown)}


def check_clients(shown: str, bucket: str, home: Path) -> None:
    """Paste each client's commands into a new shell, then repeat the last one with other verbs to write, read and delete."""
    for name, content in re.findall(r'download="([^"]+)" href="data:[^,]+,([^"]+)', shown):
        (home / name).write_text(unquote(content))
    (home / "file").write_text("the data")
    scripts = {
        name: html.unescape(text) for name, text in re.findall(r'data-client="(\w+)".*?data-copy="([^"]+)', shown, re.S)
    }
    remote = scripts["rclone"].split()[-1]
    steps = {
        "aws": (" ls ", [f"cp file s3://{bucket}/a"]),
        "rclone": (" lsf ", [f"copyto file {remote}/b", f"moveto {remote}/a {remote}/c", f"cat {remote}/c"]),
        "restic": (" init", ["backup file"]),
    }
    environment = {"PATH": PATH, "HOME": str(home), "RESTIC_PASSWORD": "secret", "AWS_EC2_METADATA_DISABLED": "true"}
    for client, (first_verb, verbs) in steps.items():
        program = scripts[client].splitlines()[-1].partition(first_verb)[0]
        script = "\n".join([scripts[client], *(f"{program} {verb}" for verb in verbs)])
        done = subprocess.run(
            ["sh", "-ec", script], cwd=home, env=environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, (client, done.stderr)
        assert client != "rclone" or done.stdout.endswith("the data")
