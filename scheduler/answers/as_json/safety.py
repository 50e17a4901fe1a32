"""The JSON that says how safe a disk is."""

from __future__ import annotations

from typing import NotRequired, TypedDict


class CopyJson(TypedDict):
    state: str
    host: str
    zone: str
    storage: str
    progress: float | None
    problem: str
    incoming: bool
    is_full: NotRequired[bool]
    is_slow: NotRequired[bool]
    bad_block_count: NotRequired[int]
    bad_block_s: NotRequired[float]


class LostRangeJson(TypedDict):
    offset: int
    length: int


class OriginJson(TypedDict):
    kind: str
    address: str
    size_bytes: int
    title: str


class FetchJson(TypedDict):
    origin: OriginJson
    fetched_bytes: int
    left_bytes: int | None
    is_paused: bool
    problem: str


class SafetyJson(TypedDict):
    name: str
    state: str
    text: str
    damage: str
    survives_host: bool | None
    copies: list[CopyJson]
    scrubbed_s: float
    lost: NotRequired[list[LostRangeJson]]
    has_checksums: NotRequired[bool]
    unverified_block_count: NotRequired[int]
    encrypted: NotRequired[str]
    encrypted_text: NotRequired[str]
    fetch: NotRequired[FetchJson | None]
