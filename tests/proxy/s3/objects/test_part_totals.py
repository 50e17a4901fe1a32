"""The aborter's count follows every change of a bucket's uploads, and reads little else."""

from __future__ import annotations

from collections import Counter
from contextlib import asynccontextmanager

import pytest

from proxy.s3.objects import part_totals
from proxy.s3.objects.unfinished import Unfinished
from tests.proxy.s3.client import s3_world
from tests.proxy.s3.steps import begin_upload, unpaced

WEEK_US = 7 * 86_400 * 10**6


class Bucket:
    """Uploads by key, and an aborter's looks at them."""

    def __init__(self, world, monkeypatch):
        self.s3, self.ids, self.work, self.later_us = world.main, {}, Counter(), 0
        store = world.store
        self._unfinished = Unfinished(store, lambda: store.now_us() + self.later_us)
        page_of, head_object = store.catalogs.page_of, store.head_object

        async def counted_page(*arguments):
            page = await page_of(*arguments)
            self.work.update(pages=1, rows=len(page[2]))
            return page

        async def counted_head(*arguments, **options):
            self.work.update(heads=1)
            return await head_object(*arguments, **options)

        monkeypatch.setattr(store.catalogs, "page_of", counted_page)
        monkeypatch.setattr(store, "head_object", counted_head)

    async def part(self, key, number, size_bytes):
        if key not in self.ids:
            self.ids[key] = (await self.s3("POST", f"/bucket/{key}", query="uploads")).text("UploadId")
        query = f"partNumber={number}&uploadId={self.ids[key]}"
        assert (await self.s3("PUT", f"/bucket/{key}", bytes(size_bytes), query=query)).status == 200

    async def look(self):
        """The number of uploads and their bytes. `work` then says what that took."""
        self.work.clear()
        return (await self._unfinished.maintain("AUTH_main", b"bucket", WEEK_US, unpaced))[:2]


@asynccontextmanager
async def bucket_with(upload_count, monkeypatch):
    """Each upload has one part of one byte, and has been counted."""
    async with s3_world() as world:
        bucket = Bucket(world, monkeypatch)
        for number in range(upload_count):
            await bucket.part(f"left/{number}", 1, 1)
        assert await bucket.look() == (upload_count, upload_count)
        yield bucket


async def test_a_new_part_costs_the_same_beside_ten_times_the_uploads(monkeypatch):
    """No row and no marker of another upload is read."""
    work = []
    for count in (3, 30):
        async with bucket_with(count, monkeypatch) as bucket:
            await bucket.part(f"left/{count - 1}", 2, 100)
            assert await bucket.look() == (count, count + 100)
            work.append(bucket.work)
    assert work[0] == work[1]


async def test_an_upload_that_wakes_or_begins_is_found_without_reading_each_marker(monkeypatch):
    """The listings are read in pages then."""
    async with bucket_with(30, monkeypatch) as bucket:
        for key, expected in (("left/0", (30, 130)), ("new", (31, 230))):
            await bucket.part(key, 2, 100)
            assert await bucket.look() == expected
            assert bucket.work["heads"] == 1
            assert bucket.work["pages"] < 30


async def test_changes_that_leave_the_totals_alone_are_counted(monkeypatch):
    """An object with one part is deleted while an idle upload gets a part of that size."""
    monkeypatch.setattr(part_totals, "RECENT_COUNT", 1)
    async with bucket_with(3, monkeypatch) as bucket:
        await (await begin_upload(bucket.s3, "/bucket/done", bytes(100)))()
        assert await bucket.look() == (3, 3)
        await bucket.s3("DELETE", "/bucket/done")
        await bucket.part("left/0", 2, 100)
        assert await bucket.look() == (3, 103)


@pytest.mark.parametrize("page", [1, 2, 1000])
async def test_only_parts_of_open_uploads_count(monkeypatch, page):
    """Those of completed objects and aborted uploads lie between them, and pages end anywhere."""
    monkeypatch.setattr(part_totals, "_PAGE_MAX", page)
    async with bucket_with(3, monkeypatch) as bucket:
        for key in ("a", "left/0", "left/1x", "z"):
            await (await begin_upload(bucket.s3, f"/bucket/{key}", bytes(1000)))()
        for number in (2, 3, 3):
            await bucket.part("left/1", number, 10)
        await bucket.s3("DELETE", "/bucket/left/2", query=f"uploadId={bucket.ids['left/2']}")
        assert await bucket.look() == (2, 32)


async def test_remembered_uploads_are_listed_again_and_end_when_old(monkeypatch):
    """Nothing changes meanwhile."""
    async with bucket_with(3, monkeypatch) as bucket:
        assert (await bucket.look(), bucket.work) == ((3, 3), {})
        bucket.later_us = 3_600 * 10**6
        assert await bucket.look() == (3, 3)
        assert bucket.work["rows"] >= 6
        bucket.later_us = WEEK_US
        assert await bucket.look() == (0, 0)
