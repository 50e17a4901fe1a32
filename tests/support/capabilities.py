"""libvirt's findings about QEMU, kept between tests: probing costs each new host a CPU second.

libvirt itself checks whether they still hold.
"""

import os
import shutil
from contextlib import suppress
from pathlib import Path

_KEPT = Path(__file__).parents[2] / "build" / "libvirt-capabilities"


def seed_capabilities(cache: Path) -> None:
    """Fill a new host's cache."""
    if os.access(_KEPT, os.W_OK) and not cache.exists():
        shutil.copytree(_KEPT, cache, ignore=shutil.ignore_patterns(".*"))


def keep_capabilities(cache: Path) -> None:
    """Keep a host's cache for the next."""
    with suppress(PermissionError):  # the checkout is another user's
        _KEPT.mkdir(parents=True, exist_ok=True)
        for path in cache.glob("*.xml"):
            Path(shutil.copy(path, _KEPT / f".{os.getpid()}")).replace(_KEPT / path.name)
