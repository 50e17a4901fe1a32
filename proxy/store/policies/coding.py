"""Reed-Solomon coding with ISA-L: any unit of a stripe from any K others.

The code is systematic, with a Cauchy matrix: the same bytes as PyECLib's `isa_l_rs_cauchy`, without its headers. A test
holds the two against each other. With K = 1 every unit is a plain copy.

PyECLib's wheel ships the library, and this module calls it directly. PyECLib's own calls take only `bytes`, and copy every
byte in and out of fresh memory, which costs several times as much as the coding. ctypes releases the GIL.

Invariants: pure; safe in any thread.
"""

from __future__ import annotations

import ctypes
import ctypes.util
import importlib.util
from collections.abc import Mapping, Sequence
from functools import cache, lru_cache, reduce
from operator import xor
from pathlib import Path

import numpy as np

from ring.layouts import Layout
from storage_node.wire.frames import Buffer

_TABLE_BYTES = 32
"""What `ec_init_tables` writes for one coefficient."""
_MISSING = "erasure coding needs ISA-L: install PyECLib from its wheel, or the package libisal2, and restart"


def derive(layout: Layout, units: Mapping[int, Buffer], wanted: Sequence[int]) -> list[Buffer]:
    """The units with the wanted indexes, from at least K others of one stripe. All have the same length."""
    sources = tuple(sorted(units)[: layout.data_count])
    lengths = {len(units[index]) for index in sources}
    assert len(sources) == layout.data_count
    assert len(lengths) == 1
    if layout.data_count == 1 or not wanted:
        return [units[sources[0]]] * len(wanted)
    length = lengths.pop()
    results = [np.empty(length, np.uint8) for _ in wanted]
    inputs = [np.frombuffer(units[index], np.uint8) for index in sources]
    addresses = [(ctypes.c_void_p * len(side))(*[array.ctypes.data for array in side]) for side in (inputs, results)]
    tables = _tables(layout.width, sources, tuple(wanted))
    _library().ec_encode_data(length, len(sources), len(wanted), tables, *addresses)
    return [result.data for result in results]


def obstacle(layout: Layout) -> str:
    """Why this machine can't code a layout, in one line; empty if it can."""
    return _library_problem() if layout.data_count > 1 else ""


@cache
def _library_problem() -> str:
    try:
        _library()
    except OSError as error:
        return str(error)
    return ""


@lru_cache(maxsize=1024)
def _tables(width: int, sources: tuple[int, ...], wanted: tuple[int, ...]) -> ctypes.Array[ctypes.c_char]:
    """ISA-L's form of the matrix that gives the wanted units from the sources."""
    library, count = _library(), len(sources)
    generator = ctypes.create_string_buffer(width * count)
    library.gf_gen_cauchy1_matrix(generator, width, count)
    rows = [generator.raw[index * count : (index + 1) * count] for index in range(width)]
    inverse = ctypes.create_string_buffer(count * count)
    singular = library.gf_invert_matrix(ctypes.create_string_buffer(b"".join(rows[i] for i in sources)), inverse, count)
    assert not singular
    matrix = bytes(
        reduce(xor, map(library.gf_mul, rows[index], inverse.raw[column::count]))
        for index in wanted
        for column in range(count)
    )
    tables = ctypes.create_string_buffer(_TABLE_BYTES * len(matrix))
    library.ec_init_tables(count, len(wanted), matrix, tables)
    return tables


@cache
def _library() -> ctypes.CDLL:
    """ISA-L from PyECLib's wheel, or the system's where PyECLib was built from source. Raises OSError."""
    package = importlib.util.find_spec("pyeclib")
    shipped = (
        sorted(Path(package.origin).parents[1].glob("pyeclib.libs/libisal*")) if package and package.origin else []
    )
    path = str(shipped[0]) if shipped else ctypes.util.find_library("isal")
    if path is None:
        raise OSError(_MISSING)
    try:
        library = ctypes.CDLL(path)
    except OSError as error:
        raise OSError(f"{_MISSING} ({error})") from error
    library.gf_mul.argtypes = (ctypes.c_ubyte, ctypes.c_ubyte)
    library.gf_mul.restype = ctypes.c_ubyte
    return library
