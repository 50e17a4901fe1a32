"""Every front end shortens long values in its errors."""

from __future__ import annotations

import subprocess
import sys

from proxy.iam.protocol import IamError
from proxy.s3.errors import S3Error
from proxy.swift.errors import SwiftError
from ringstead.api.core.errors import ApiError

VALUE = "x" * 5000


def test_apis_shorten_a_long_value():
    """The advice after the value stays."""
    text = f"{VALUE} is taken; choose another"
    for error in (ApiError(400, text), S3Error("InvalidRequest", text), IamError("A", text), SwiftError(400, text)):
        assert len(str(error)) < 120
        assert str(error).endswith("x is taken; choose another")


def test_the_command_line_shortens_a_long_value():
    """This message is click's own."""
    done = subprocess.run([sys.executable, "-m", "ringstead", "config", "show", VALUE], capture_output=True, text=True)
    assert (done.returncode, "x...x" in done.stderr, len(done.stderr) < 400) == (2, True, True)
