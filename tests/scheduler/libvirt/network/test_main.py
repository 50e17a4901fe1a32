"""The network agent's process."""

import subprocess
import sys

import pytest

FAILING = """
import os, structlog
from scheduler.libvirt.network.__main__ import configure_log

def load(key):
    raise ValueError("a defect")

configure_log()
try:
    load(os.environ["KEY"])
except ValueError:
    structlog.get_logger().exception("it failed")
"""


@pytest.mark.medium
def test_a_traceback_in_the_log_shows_no_variables():
    """They may hold a load balancer's private key."""
    done = subprocess.run([sys.executable, "-c", FAILING], env={"KEY": "s3cr3t"}, capture_output=True, check=True)
    assert b"ValueError: a defect" in done.stderr
    assert b"s3cr3t" not in done.stderr
