"""Invariant tested: the C extensions accept usual input, give what the Python versions give, and leak nothing."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from proxy.http import head
from proxy.s3.signature import sigv4
from storage_node.device.files import record
from storage_node.native import extensions
from storage_node.wire import codec, fields, frames
from storage_node.wire.operations import Row, Space
from tests.native import targets
from tests.native.targets import TARGETS, WORDS, compare, outcome, using
from tests.storage_node.strategies import answers, operations, plain_values

# CI does not expect this skip, so it fails without the extensions.
pytestmark = pytest.mark.skipif(extensions.status() != "compiled", reason=f"request path: {extensions.status()}")
each_target = pytest.mark.parametrize("name", TARGETS)
numbers = st.integers(0, (1 << 64) - 1)


class Recorder:
    """Stands in for an extension, and records each call."""

    def __init__(self, extension: object) -> None:
        self._extension = extension
        self.calls: list[tuple[Callable[..., object], tuple[object, ...]]] = []

    def __getattr__(self, name: str) -> Callable[..., object]:
        def call(*arguments: object) -> object:
            self.calls.append((getattr(self._extension, name), arguments))
            return getattr(self._extension, name)(*arguments)

        return call


def calls_for(name: str, inputs: list[bytes]) -> list[tuple[Callable[..., object], tuple[object, ...]]]:
    module, run, _ = TARGETS[name]
    with using(module, recorder := Recorder(module._compiled)):
        for data in inputs:
            outcome(run, data)
    return recorder.calls


def damaged(seed: bytes, values: bytes) -> Iterator[bytes]:
    for index in range(len(seed) + 1):
        yield seed[:index]
        for value in values:
            yield seed[:index] + bytes([value]) + seed[index + 1 :]


@each_target
def test_usual_input_is_not_left_to_python(name: str) -> None:
    """An extension that declined everything would pass all comparisons."""
    calls = calls_for(name, TARGETS[name].seeds)
    assert calls
    assert all(function(*arguments) is not None for function, arguments in calls)


@each_target
@given(st.data())
def test_edited_input(name: str, data: st.DataObject) -> None:
    """Usual input with a few edits gives the same result or error."""
    module, run, seeds = TARGETS[name]
    edited = bytearray(data.draw(st.sampled_from(seeds)))
    for _ in range(data.draw(st.integers(0, 3))):
        start = data.draw(st.integers(0, len(edited)))
        edited[start : start + data.draw(st.integers(0, 2))] = data.draw(st.sampled_from(WORDS) | st.binary(max_size=2))
    compare(module, run, bytes(edited))


@pytest.mark.parametrize(
    ("name", "seed"),
    [("head", b"GET /a?b#c HTTP/1.1\r\nHost: h\r\nA: b c\r\n\r\n"), ("signature", b"/%2B||host|host|a b")],
    ids=["head", "signature"],
)
def test_every_byte_at_every_place(name: str, seed: bytes) -> None:
    """No class of characters is wider in C."""
    for data in damaged(seed, bytes(range(256))):
        compare(TARGETS[name].module, TARGETS[name].run, data)


def test_headers_that_frame_a_request() -> None:
    """Every pair of them is read as llhttp reads it, and the limits hold."""
    lengths = (b"", b"0", b"007", b"+1", b"1, 1", b"1 ", b"%d" % 10**12, b"%d" % (10**12 + 1), b"%d" % (1 << 64))
    lines = [b"", *(word for word in WORDS if word.endswith(b"\r\n")), b" folded\r\n", b"Content-Length : 1\r\n"]
    lines += [b"content-length: %b\r\n" % value for value in lengths]
    lines += [b"Transfer-Encoding: %b\r\n" % value for value in (b"", b"Chunked", b"gzip, chunked", b"chunked, gzip")]
    lines += [b"Connection: keep-alive, close\r\n", b"Expect: 100-Continue\r\n", b"Expect: more\r\n"]
    lines += [b"".join(b"h%d: 1\r\n" % n for n in range(13)), b"a: %b\r\n" % (b"a" * 898), b"a" * 129 + b": 1\r\n"]
    for first in lines:
        for second in lines:
            compare(head, targets.parse_head, b"PUT / HTTP/1.1\r\nHost: h\r\n%b%b\r\n" % (first, second))


header_names = st.sampled_from(["host", "hostile", "x-amz-date", "x-amz-content-sha256", "x-amz", "range"])


@given(st.dictionaries(header_names, st.text("ab \t", max_size=4)), st.lists(header_names), st.sampled_from(["", "a"]))
def test_signed_headers(headers: dict[str, str], others: list[str], query: str) -> None:
    """Unsigned, absent and repeated names are treated alike."""
    headers.setdefault("host", "h")
    names = list(headers)
    for signed in (names, names[1:], others, names + others, names[1:] + others[:1], names * 65):
        parts = ["/", query, ";".join(signed), *map("|".join, headers.items())]
        compare(sigv4, targets.canonical_request, "|".join(parts).encode())


@given(st.lists(st.tuples(numbers, operations), max_size=3))
def test_requests(requests: list[tuple[int, Any]]) -> None:
    """Every operation is packed and decoded alike."""
    for _, operation in requests:
        compare(codec, codec.pack_for_all, operation)
    messages = [(number, codec.ROUTES[type(operation)].opcode, operation) for number, operation in requests]
    compare(codec, codec.decode_requests, memoryview(codec.pack(messages)))


@pytest.mark.medium
@given(numbers, answers | plain_values)
def test_answers(number: int, answer: Any) -> None:
    """Every answer is packed and unpacked alike."""
    compare(codec, codec.encode_answer, number, answer)
    compare(codec, codec.decode_answers, codec.pack([(number, answer)]))


@pytest.mark.parametrize("bits", [4, 5, 7, 8, 16, 32])
def test_widths_of_msgpack(bits: int) -> None:
    """Each value has the same form on both sides of a change of width."""
    for size in (2**bits - 1, 2**bits, 2**bits + 1):
        for value in [size] if bits == 32 else [size, b"a" * size, "a" * size, (0,) * size]:
            compare(codec, codec.encode_answer, 1, (value,))
            compare(codec, codec.decode_answers, codec.pack([(1, (value,))]))


@given(st.tuples(*[numbers] * 5), st.sampled_from([0, 1, 65535, 65536]), st.binary(), st.binary())
def test_records(wide: tuple[int, ...], key_bytes: int, meta: bytes, data: bytes) -> None:
    """A record has the same bytes, and a key that is too long is not cut."""
    seed, *rest = wide
    compare(record, record.encode, seed, seed >> 32, seed >> 40, 1, 2, bytes(16), *rest, b"k" * key_bytes, meta, data)


def test_limits_of_frames() -> None:
    """A payload that is too long or raw, and a batch of too many requests, are refused alike."""
    for stream in (frames.frame(bytes(301)), frames.raw_header(b"data") + b"data"):
        compare(frames, targets.read_frames, stream)
    compare(codec, codec.decode_requests, codec.pack([(1, 0, ())] * (frames.BATCH_COUNT_MAX + 1)))


def test_rules_at_their_bounds() -> None:
    """Each rule of an operation accepts in C exactly what its expression accepts."""
    rules = {
        rule
        for kind in (*codec.ROUTES, Row)
        for rule in fields._FIELDS[kind].values()
        if isinstance(rule, fields._Rule)
    }
    for rule in rules:
        near = {max(0, bound + step) for bound in (0, *rule.bounds) for step in (-1, 0, 1)}
        sized = [bytes(size) for size in near if size < 1 << 25]
        sized += [(Row(b"a", 1, 1, False, 1, 1, b""),) * size for size in near if size < 5000]
        layout = fields.Layout(tuple, rule.packed(), tuple, fields.LAYOUTS[Row])
        for value in (None, True, False, -1, "", 1.0, ((),), (1,), *Space, *near, *sized):
            accepted = codec._compiled.pack_for_all(0, (value,), layout) is not None
            assert accepted == eval(rule.format("value"), fields._GENERATED, {"value": value}), (rule, value)


@each_target
def test_no_reference_is_leaked_or_lost(name: str) -> None:
    """Accepted and declined calls leave as many objects as there were, and as many references to the shared ones."""
    calls = calls_for(name, [data for seed in TARGETS[name].seeds for data in (seed, *damaged(seed, b"\0a\xc0\xff"))])
    arguments = [argument for _, given in calls for argument in given]
    parts = [part for argument in arguments if isinstance(argument, tuple | list) for part in argument]
    watched = list(
        {id(each): each for each in (None, True, False, b"", (), *targets.KINDS, *arguments, *parts)}.values()
    )

    def counts_after(rounds: int) -> tuple[int, int]:
        for function, values in calls * rounds:
            function(*values)
        gc.collect()
        return sys.getallocatedblocks(), sum(map(sys.getrefcount, watched))

    # A leak shows in every attempt; what threads of other tests do meanwhile does not.
    rounds = 10
    attempts = (zip(counts_after(1), counts_after(rounds), strict=True) for _ in range(5))
    assert any(all(abs(after - before) < rounds // 2 for before, after in attempt) for attempt in attempts)
