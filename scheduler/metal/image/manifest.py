"""What a build of the installer consists of.

Problem: the files fit every cluster, but the installer must learn its cluster's servers and CA. A network boot gets them on
the kernel's command line. An ISO has its command line inside.

Idea: the ISO has a file of `OPTIONS_BYTES` that GRUB reads, and the manifest has that file's offset. Whoever serves or
copies the ISO replaces those bytes, and needs no tool for it.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Final

NAME: Final = "manifest.json"
FILES: Final = ("vmlinuz", "initrd", "system", "installer.iso", "undionly.kpxe", "snponly.efi")
OPTIONS_BYTES: Final = 8192


@dataclass(frozen=True)
class File:
    size_bytes: int
    md5: str


@dataclass(frozen=True)
class Manifest:
    """The content of `manifest.json`.

    version          of the Ringstead package in the node's system
    system_bytes     the smallest system disk
    kernel_options   what every command line needs
    iso_options_at   the offset of the ISO's file with the command line
    """

    version: str
    files: Mapping[str, File]
    system_bytes: int
    kernel_options: str
    iso_options_at: int

    def dumps(self) -> str:
        return json.dumps(asdict(self), indent=2) + "\n"

    @classmethod
    def loads(cls, text: str | bytes) -> Manifest:
        """Parse the text of `manifest.json`, ignoring unknown fields. Raises ValueError."""
        try:
            plain = json.loads(text)
            files = {name: File(int(each["size_bytes"]), str(each["md5"])) for name, each in plain["files"].items()}
            return cls(
                str(plain["version"]),
                files,
                int(plain["system_bytes"]),
                str(plain["kernel_options"]),
                int(plain["iso_options_at"]),
            )
        except (KeyError, TypeError, AttributeError, ValueError):
            raise ValueError("it is not the manifest of an installer") from None

    def iso_patch(self, options: str) -> tuple[int, bytes]:
        """Return the offset and the bytes that make the ISO boot with `kernel_options` and these. Raises ValueError."""
        words = dict.fromkeys(f"{self.kernel_options} {options}".split())
        return self.iso_options_at, options_file(" ".join(words))


def options_file(options: str) -> bytes:
    """Return a GRUB script of exactly `OPTIONS_BYTES` that sets the kernel's command line. Raises ValueError."""
    script = f"set options='{options}'\n".encode()
    is_plain = options.isascii() and options.isprintable() and "'" not in options
    if not is_plain or len(script) > OPTIONS_BYTES:
        raise ValueError("the kernel's command line is too long, or has a quote or a character outside ASCII")
    return script.ljust(OPTIONS_BYTES, b"\n")
