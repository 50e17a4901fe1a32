"""The C extensions: which there are, how they are built, and how they are loaded.

Problem: the inner loops of a small request are several times as fast in C. But an installation without a compiler has to
work, and a checkout must never run a binary that was built from other source.

Idea: an extension handles the common, well-formed input and returns None for anything else. The Python code behind it
handles all input and raises all errors, so it also works alone. A binary has the digest of its source in its file name:
a stale one is not found. Extensions use the stable ABI, so one build serves Python 3.11 and later.

Run this file to build in place. It imports only the standard library, because the wheel's build hook runs it too.

Rejected: compiling on import (services would write into their installation); setuptools (a second build backend for one
compiler command).
"""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Sequence
from functools import cache
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Final

NAMES: Final = (
    "proxy.http._head",
    "proxy.http._responses",
    "proxy.s3.signature._sigv4",
    "scheduler.libvirt.ring_disks._batch_io",
    "storage_node.device.files._record",
    "storage_node.wire._codec",
    "storage_node.wire._frames",
)
DISABLE_VARIABLE: Final = "RINGSTEAD_NO_EXTENSIONS"
HEADER: Final = Path(__file__).resolve().with_name("extension.h")
ROOT: Final = HEADER.parents[2]
_STANDARD: Final = "-std=gnu2x"
"""C23, by the name that Debian 12's compilers know too."""
_FLAGS: Final = (_STANDARD, "-shared", "-fPIC", "-O2", "-fno-plt", "-fstack-protector-strong", "-Wl,-z,relro,-z,now")


class BuildFailed(Exception):
    """The compiler or Python's headers are missing, or the compiler reported an error."""


def source_path(name: str) -> Path:
    return ROOT / f"{name.replace('.', '/')}.c"


def binary_path(name: str) -> Path:
    """Return the path of the binary that belongs to the current source."""
    source = source_path(name)
    digest = hashlib.sha256(repr((_FLAGS, os.uname().machine)).encode() + HEADER.read_bytes() + source.read_bytes())
    return source.with_suffix(f".{digest.hexdigest()[:16]}.abi3.so")


def load(name: str) -> ModuleType | None:
    """The extension, or None if the Python version has to run."""
    found = _module_or_reason(name)
    return None if isinstance(found, str) else found


def status() -> str:
    """Which version runs: "compiled", or "Python" and the reason."""
    reasons = [found for found in map(_module_or_reason, NAMES) if isinstance(found, str)]
    if not reasons:
        return "compiled"
    return f"{'Python' if len(reasons) == len(NAMES) else 'partly Python'} ({reasons[0]})"


@cache
def _module_or_reason(name: str) -> ModuleType | str:
    if os.environ.get(DISABLE_VARIABLE):
        return f"{DISABLE_VARIABLE} is set"
    if "t" in sys.abiflags:
        return "the C extensions do not support free-threaded Python"
    try:
        path = binary_path(name)
        return load_file(name, path) if path.exists() else "the C extensions are not built"
    except (ImportError, OSError) as error:
        return f"cannot load {name}: {error}"


def load_file(name: str, path: Path) -> ModuleType:
    loader = ExtensionFileLoader(name, str(path))
    module = loader.create_module(ModuleSpec(name, loader, origin=str(path)))
    loader.exec_module(module)
    return module


def compile_file(name: str, target: Path, flags: Sequence[str] = ()) -> None:
    """Compile one extension with $CC and $CFLAGS. Raises BuildFailed."""
    import shlex
    import subprocess
    import sysconfig

    include = sysconfig.get_path("include")
    if not Path(include, "Python.h").exists():
        raise BuildFailed(f"Python.h is not in {include} (Debian: install python3-dev)")
    command = [*shlex.split(os.environ.get("CC") or "cc"), *_FLAGS, *shlex.split(os.environ.get("CFLAGS", "")), *flags]
    partial = target.with_name(f".{os.getpid()}{target.name}")  # no process may load half a file
    command += [f"-I{include}", f"-I{HEADER.parent}", str(source_path(name)), "-o", str(partial)]
    try:
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    except OSError as error:
        raise BuildFailed(f"cannot run the C compiler {command[0]}: {error.strerror}") from None
    if done.returncode:
        raise BuildFailed(f"{command[0]} failed on {source_path(name)}\n{done.stderr}".rstrip())
    partial.replace(target)


def build_in_place() -> None:
    """Build the binaries that are missing, and delete stale ones. Raises BuildFailed."""
    for name in NAMES:
        target = binary_path(name)
        if not target.exists():
            compile_file(name, target)
            for stale in set(target.parent.glob(f"{source_path(name).stem}.*.so")) - {target}:
                stale.unlink(missing_ok=True)


def warning(failure: BuildFailed) -> str:
    return f"The C extensions were not built, so the slower Python version will run: {failure}"


if __name__ == "__main__":
    try:
        build_in_place()
    except BuildFailed as failure:
        sys.exit(warning(failure))
