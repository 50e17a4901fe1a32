"""?multipart-manifest=delete under races and failures."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from proxy.store.model import DEGRADED, ObjectInfo, Unavailable
from tests.proxy.swift.conftest import Cloud
from tests.proxy.swift.test_large_objects import PIECES, WHOLE, put_manifest, segments

WITH_SUMMARY = "c/big?multipart-manifest=delete"
ASYNC = WITH_SUMMARY + "&async=yes"


@pytest.mark.parametrize("step", ["head_object", "delete_object"])
async def test_a_segment_written_after_the_request_stays(
    cloud: Cloud, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """`async=yes` spares it even with the same bytes, whether it comes before the look-up or after."""
    await put_manifest(cloud, await segments(cloud))
    real = getattr(cloud.store, step)

    async def overtaken(account: str, container: bytes, name: bytes, *arguments: Any, **named: Any) -> Any:
        if name == b"big/1":
            await cloud.put("s/big/1", PIECES[1])
        return await real(account, container, name, *arguments, **named)

    monkeypatch.setattr(cloud.store, step, overtaken)
    assert (await cloud.ask("DELETE", ASYNC)).status == 204
    assert (await cloud.names("c"), await cloud.names("s")) == ([], ["big/1"])


@pytest.mark.parametrize("path", [WITH_SUMMARY, ASYNC])
async def test_the_manifest_stays_for_a_retry(cloud: Cloud, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    """While a segment can't be deleted, its manifest is kept."""
    await put_manifest(cloud, await segments(cloud))
    real = cloud.store.delete_object

    async def failing(account: str, container: bytes, name: bytes, *arguments: Any, **named: Any) -> ObjectInfo:
        if name == b"big/1":
            raise Unavailable("retry")
        return await real(account, container, name, *arguments, **named)

    with monkeypatch.context() as patched:
        patched.setattr(cloud.store, "delete_object", failing)
        failed = await cloud.ask("DELETE", path)
    assert failed.status == 503 if path == ASYNC else "Response Status: 502 Bad Gateway" in failed.lines
    assert await cloud.names("c") == ["big"]
    await cloud.ask("DELETE", path)
    assert await cloud.names("c") == await cloud.names("s") == []


@pytest.mark.parametrize("path", [WITH_SUMMARY, ASYNC])
async def test_no_segment_goes_without_good_reason(cloud: Cloud, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    """Not if a condition keeps the manifest, nor on the word of a degraded read."""
    await put_manifest(cloud, await segments(cloud))
    assert (await cloud.ask("DELETE", path, if_match="other")).status == 412
    real = cloud.store.head_object

    async def degraded(*arguments: Any, **named: Any) -> ObjectInfo:
        return replace(await real(*arguments, **named), consistency=DEGRADED)

    monkeypatch.setattr(cloud.store, "head_object", degraded)
    await cloud.ask("DELETE", path)
    assert (await cloud.ask("GET", "c/big")).body == WHOLE


async def test_too_many_names_delete_nothing(cloud: Cloud, monkeypatch: pytest.MonkeyPatch) -> None:
    """The segments of nested manifests count towards the limit."""
    monkeypatch.setattr("proxy.swift.objects.manifest_deletion._NAMES_MAX", 3)
    await put_manifest(cloud, await segments(cloud), path="c/inner")
    await put_manifest(cloud, [{"path": "c/inner"}])
    assert "Response Body: Too many buffered slo segments to delete." in (await cloud.ask("DELETE", WITH_SUMMARY)).lines
    assert (await cloud.ask("GET", "c/big")).body == WHOLE
