"""How QEMU's memory overhead grows with a guest. Pure.

The figures are those of KubeVirt's `GetMemoryOverhead`. What every guest takes is in `Traits.overhead_mib`: QEMU itself
(30 MiB), video memory (16), an I/O thread (8) and the first vCPU (8).
"""

from __future__ import annotations

from typing import Final

VCPU_MIB: Final = 8
TPM_MIB: Final = 53
PAGE_TABLE_RATIO: Final = 512
"""An entry of 8 bytes for each page of 4 KiB."""


def qemu_growth_mib(memory_mib: int, vcpu_count: int, *, has_tpm: bool = False) -> int:
    """What a guest takes beyond `Traits.overhead_mib`."""
    return memory_mib // PAGE_TABLE_RATIO + VCPU_MIB * max(0, vcpu_count - 1) + TPM_MIB * has_tpm
