"""Reading a copy from its files, and deciding whether they are still the ones that joined its epoch.

Problem: a copy that was restored or truncated may have forgotten promises and flushed writes, and still look sound.

Idea: the header has the identity of the files, and the stamps say which files must exist and how long they must be.

Invariants:
- A copy that fails either test has no vote, and all its stamps are unknown.
- Its checksums stay valid where they are whole, so that its damage is still seen as such.
- A truncation is noted durably in the header before the files are grown again. So a crash can't hide it.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from scheduler.libvirt.ring_disks import header, stamps
from scheduler.libvirt.ring_disks.checked_files import SUMS_SUFFIX, file_name, file_number, sums_name
from scheduler.libvirt.ring_disks.checksums import SUM_BYTES
from scheduler.libvirt.ring_disks.files import Files
from scheduler.libvirt.ring_disks.geometry import Geometry
from scheduler.libvirt.ring_disks.header import Header
from scheduler.libvirt.ring_disks.messages import region_key, split_key


@dataclass(frozen=True, slots=True)
class Loaded:
    """A copy's header, as corrected by what loading has found out about its files."""

    header: Header
    is_doubtful: bool
    """See `Status.is_doubtful`."""


def region_ends(key: int, geometry: Geometry) -> dict[str, int]:
    """Return the size that a checked region's two files have at least. A shorter one was truncated."""
    file, region = split_key(key)
    end = (region + 1) * geometry.region_bytes
    return {file_name(file): end, sums_name(file): end // geometry.grain_bytes * SUM_BYTES}


def has_same_inodes(identity: str, other: str) -> bool:
    """Tell whether two values of `Files.identity` differ at most in the time of change."""
    return bool(identity) and identity.partition(" ")[2] == other.partition(" ")[2]


def mark_restored(files: Files) -> None:
    """Durably note that the files are not those that joined, so that the copy has no vote. Raises OSError."""
    stored = header.load(files)
    if stored is not None and stored.identity:
        header.save(files, replace(stored, identity=""))


def load(files: Files, table: stamps.Stamps, geometry: Geometry) -> Loaded:
    """Read a copy's header, and fill its table of stamps. Blocks. Raises OSError.

    If the files were replaced or truncated, the header says that they were restored. A table that cannot be trusted is
    rebuilt with random stamps.
    """
    stored = header.load(files) or Header()
    identity = files.identity()
    sizes = files.sizes()
    has_table = table.load(sizes.get(stamps.NAME, 0))
    clean = table.values.keys() - table.dirty if has_table else set()
    checked = clean - table.unchecked
    is_truncated = any(_is_truncated(key, sizes, geometry) for key in checked)
    has_all_files = all(file_name(split_key(key)[0]) in sizes for key in clean)
    is_whole = has_all_files and not is_truncated
    if not is_whole:
        mark_restored(files)
    is_trusted = is_whole and stored.identity == identity
    if not is_trusted or not has_table or _has_data_without_stamp(files, table, sizes, geometry):
        checked = {key for key in checked if _has_sums(key, sizes, geometry)}
        for key in sorted(checked):
            for name, size_bytes in region_ends(key, geometry).items():
                files.grow(name, size_bytes)
        table.rebuild(sorted(_regions(sizes, geometry) | checked), checked)
    if is_trusted:
        return Loaded(stored, is_doubtful=False)
    is_doubtful = is_whole and not stored.is_restored and has_same_inodes(stored.identity, identity)
    return Loaded(replace(stored, identity=identity, is_restored=True, boot=""), is_doubtful)


def _is_truncated(key: int, sizes: dict[str, int], geometry: Geometry) -> bool:
    """Tell whether one of a checked region's two files ends before the region does."""
    return any(sizes.get(name, 0) < end for name, end in region_ends(key, geometry).items())


def _has_data_without_stamp(files: Files, table: stamps.Stamps, sizes: dict[str, int], geometry: Geometry) -> bool:
    """Tell whether the table has lost slots. Missing ones look like free ones, and their regions like empty ones."""
    region_bytes = geometry.region_bytes
    for name, size_bytes in sizes.items():
        file = file_number(name)
        if file is None or name.endswith(SUMS_SUFFIX):
            continue
        region = 0
        while region * region_bytes < size_bytes:
            if region_key(file, region) in table.values:
                region += 1
                continue
            extents = files.extents(name, region * region_bytes, size_bytes, 1)
            if not extents:
                break
            region = extents[0][0] // region_bytes
            if region_key(file, region) not in table.values:
                return True
    return False


def _has_sums(key: int, sizes: dict[str, int], geometry: Geometry) -> bool:
    """Tell whether the file of checksums is long enough to cover a whole region."""
    name = sums_name(split_key(key)[0])
    return sizes.get(name, 0) >= region_ends(key, geometry)[name]


def _regions(sizes: dict[str, int], geometry: Geometry) -> set[int]:
    """Return the keys of all regions that the files reach into."""
    keys: set[int] = set()
    for name, size_bytes in sizes.items():
        file = file_number(name)
        if file is None:
            continue
        covered_bytes = size_bytes // SUM_BYTES * geometry.grain_bytes if name.endswith(SUMS_SUFFIX) else size_bytes
        count = -(-covered_bytes // geometry.region_bytes)
        keys.update(region_key(file, region) for region in range(count))
    return keys
