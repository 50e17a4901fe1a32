"""A VM's non-volatile memory, which is its UEFI variables and its TPM's state, as one value. Pure.

Reports, snapshots, moves, takeovers and backups carry it packed in their field `nvram`, so none can forget one half. Without
a TPM that is the compressed variables, as in earlier releases. With one it is no zlib stream, so an agent that knows no TPM
fails instead of dropping the state.

It is a secret, and members can supply it. So no error quotes it, and all sizes are bounded.
"""

from __future__ import annotations

import struct
import zlib
from dataclasses import dataclass, field
from typing import Final

from scheduler.drivers.hypervisor import Refused

IMPORT_BYTES_MAX: Final = 4 << 20
"""The size of Proxmox's disk for a TPM. Its disk for UEFI variables is no larger."""
TPM_BYTES_MAX: Final = 256 << 10
"""libtpms has less than 180 KiB of non-volatile memory."""
VARIABLES_BYTES: Final = 528 << 10
"""The size of OVMF's 4 MiB build, which libvirt chooses on Debian."""
_WITH_TPM: Final = b"TPM1"
_LENGTH: Final = struct.Struct(">I")
_SWTPM_HEADER: Final = struct.Struct(">6xI8x4s")
"""The total length in swtpm's `blobheader`, and the magic number of the state that follows."""
_LIBTPMS_MAGIC: Final = bytes.fromhex("ab364723")
"""At both ends of the permanent state of a TPM 2.0."""
_LINEAR_HEADER: Final = struct.Struct("<9s3xII")
"""swtpm's `nvram_linear_hdr`: magic number with version, then offset and length of the permanent state."""
_LINEAR_MAGIC: Final = b"nilmptws\x01"
_VOLUME_HEADER: Final = struct.Struct("<32xQ4s")
"""Length and signature of a UEFI firmware volume."""


@dataclass(frozen=True, slots=True)
class Nvram:
    """Each part is empty if the VM has none. `tpm` is swtpm's file of the permanent state."""

    variables: bytes = field(default=b"", repr=False)
    tpm: bytes = field(default=b"", repr=False)

    def pack(self) -> bytes:
        """Encode both parts as one value, compressed and with a checksum. Empty if both parts are."""
        if self.tpm:
            return _WITH_TPM + zlib.compress(_LENGTH.pack(len(self.tpm)) + self.tpm + self.variables, 1)
        return self.variables and zlib.compress(self.variables, 1)

    @classmethod
    def unpack(cls, packed: bytes) -> Nvram:
        """The reverse of `pack`. Raises Refused."""
        stream, damaged = zlib.decompressobj(), "the saved UEFI variables or TPM state are damaged; use another backup"
        try:
            content = stream.decompress(packed.removeprefix(_WITH_TPM), IMPORT_BYTES_MAX)
        except zlib.error:
            raise Refused(damaged) from None
        if packed and not stream.eof:
            raise Refused(damaged)
        if not holds_tpm(packed):
            return cls(content)
        end = _LENGTH.size + int.from_bytes(content[: _LENGTH.size])
        if not is_whole_tpm(tpm := content[_LENGTH.size : end]):
            raise Refused(damaged)
        return cls(content[end:], tpm)


def holds_tpm(packed: bytes) -> bool:
    return packed.startswith(_WITH_TPM)


def is_whole_tpm(state: bytes) -> bool:
    """Whether it is the unencrypted state of a TPM 2.0, from its first byte to its last."""
    return (
        _SWTPM_HEADER.size < len(state) <= TPM_BYTES_MAX
        and _SWTPM_HEADER.unpack_from(state) == (len(state), _LIBTPMS_MAGIC)
        and state.endswith(_LIBTPMS_MAGIC)
    )


def lost_tpm(server_name: str) -> Refused:
    """The error for a VM that has a TPM and no state for it."""
    return Refused(
        f"the TPM state of server {server_name} is missing or damaged; "
        "restore a backup, revert to a snapshot, or remove the TPM"
    )


def imported_variables(disk: bytes) -> bytes:
    """The UEFI variables at the start of a raw disk; empty if it is blank. Raises Refused."""
    if not (content := disk[:VARIABLES_BYTES]).strip(b"\0"):
        return b""
    if len(content) < VARIABLES_BYTES or _VOLUME_HEADER.unpack_from(content) != (VARIABLES_BYTES, b"_FVH"):
        raise Refused("the UEFI variables are not those of OVMF's 4 MiB build (efitype=4m)")
    return content


def imported_tpm(disk: bytes) -> bytes:
    """The TPM state on a raw disk of swtpm's, or in its plain file; empty if it is blank. Raises Refused."""
    if not (state := disk[:IMPORT_BYTES_MAX]).strip(b"\0"):
        return b""
    if state.startswith(_LINEAR_MAGIC) and len(state) >= _LINEAR_HEADER.size:
        _, offset, length = _LINEAR_HEADER.unpack_from(state)
        state = state[offset : offset + length]
    if not is_whole_tpm(state):
        raise Refused("the TPM state is damaged, encrypted, or not that of a TPM 2.0")
    return state
