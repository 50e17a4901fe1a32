"""The encryption of sectors, and the wrapping of keys."""

import random
from dataclasses import replace

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from scheduler.drivers.hypervisor import Refused
from scheduler.libvirt.master_keys import KeyMissing, unwrap, wrap
from scheduler.libvirt.ring_disks.cipher import UNIT_BYTES, SectorCipher

KEY = bytes.fromhex(
    "2718281828459045235360287471352662497757247093699959574966967627"
    "3141592653589793238462643383279502884197169399375105820974944592"
)
SECTOR_COUNT = 40
DISK = random.Random(1).randbytes(SECTOR_COUNT * 512)


def test_it_is_xts_with_the_number_of_the_unit_as_its_tweak():
    """Vector 10 of IEEE 1619."""
    stored = SectorCipher(KEY).encrypt(0xFF * UNIT_BYTES, bytes(range(256)) * 2)
    assert stored[:16].hex() == "1c3b3a102f770386e4836c99e370cf9b"
    assert stored[-16:].hex() == "c4f36ffda9fcea70b9c6e693e148c151"


@seed(1)
@given(st.integers(0, SECTOR_COUNT - 1), st.integers(1, SECTOR_COUNT))
def test_sectors_are_stored_alike_however_they_are_written(first, count):
    cipher = SectorCipher(KEY)
    part = slice(first * 512, (first + count) * 512)
    stored = cipher.encrypt(part.start, memoryview(DISK)[part])
    assert stored == cipher.encrypt(0, DISK)[part]
    assert cipher.decrypt(part.start, memoryview(stored)) == DISK[part]


@seed(1)
@given(st.sets(st.integers(0, SECTOR_COUNT - 1)))
def test_stored_zeros_read_as_zeros_beside_data(holes):
    cipher = SectorCipher(KEY)
    stored = bytearray(cipher.encrypt(0, DISK))
    expected = bytearray(DISK)
    for sector in holes:
        stored[sector * 512 : (sector + 1) * 512] = bytes(512)
        expected[sector * 512 : (sector + 1) * 512] = bytes(512)
    assert cipher.decrypt(0, stored) == expected
    assert cipher.decrypt(512, bytes(1024)) == bytes(1024)


def test_a_stored_sector_that_only_begins_with_zeros_is_decrypted():
    cipher = SectorCipher(KEY)
    stored = bytes(511) + b"\1"
    assert cipher.encrypt(1024, cipher.decrypt(1024, stored)) == stored


def test_a_key_opens_only_under_its_master_key():
    wrapped = wrap(KEY, "one", {"one": b"1" * 32})
    assert KEY[:16] not in wrapped.wrapped
    assert unwrap(wrapped, {"two": b"2" * 32, "one": b"1" * 32}) == KEY
    with pytest.raises(KeyMissing, match="lacks master key one"):
        unwrap(wrapped, {"two": b"2" * 32})
    with pytest.raises(Refused, match="damaged"):
        unwrap(replace(wrapped, wrapped=wrapped.wrapped[::-1]), {"one": b"1" * 32})
