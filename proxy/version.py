"""The version of the code that runs."""

from __future__ import annotations

from functools import cache
from importlib.metadata import PackageNotFoundError, version


@cache
def installed_version() -> str:
    """Return the version as it was at the first call: an upgrade of the package does not change a running process."""
    try:
        return version("ringstead")
    except PackageNotFoundError:
        return "0"
