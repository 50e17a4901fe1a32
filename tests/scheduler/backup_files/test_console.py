"""The console's browser of a backup's files. A folder of this machine stands in for the reader."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from proxy.identity.profiles import ProjectRole
from scheduler.backup_files.guest import files
from scheduler.backup_files.guest.protocol import DATA_BYTES_MAX
from scheduler.backup_files.model import Question, Reply
from scheduler.drivers.hypervisor import Refused
from scheduler.records.volume.backups import BackupRecord
from scheduler.requests.backups import CreateBackup
from scheduler.requests.volumes import CreateVolume
from tests.ringstead.api.console.visitor import new_visitor
from tests.ringstead.api.support import ServedApi, served_api
from tests.scheduler.backup_files.folders import ask_folder, tar_accepts

pytestmark = pytest.mark.slow

NAME = '<b>"x"\r\nSet-Cookie: a'


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[ServedApi]:
    """With the backup `one`. Its reader is not ready for `/slow`, and fails at the second part of any download."""

    async def ask(backup: BackupRecord, question: Question) -> Reply:
        if question.is_download and question.after:
            raise Refused("a block is damaged")
        return Reply(is_pending=True) if question.path == "/slow" else ask_folder(tmp_path, question)

    (tmp_path / "disk1").mkdir()
    (tmp_path / "disk1" / NAME).write_text("<script>alert(1)</script>")
    (tmp_path / "disk1/large").write_bytes(b"x" * 2 * DATA_BYTES_MAX)
    async with served_api(tmp_path) as served:
        await served.cloud.do(CreateVolume("data", "demo", 8 << 20))
        await served.cloud.do(CreateBackup("one", "demo", volume="data"))
        served.cloud.controller.file_readers.ask = ask
        yield served


async def test_names_and_content_stay_inert(api: ServedApi) -> None:
    """A download that breaks off does not look complete. Only the page that waits asks again by itself."""
    alice = await new_visitor(api)
    page = (await alice.get("/backups/files", name="one", path="/disk1")).text
    assert ("<b>" in page, "&lt;b&gt;" in page, "data-live" in page) == (False, True, False)
    assert "data-live" in (await alice.get("/backups/files", name="one", path="/slow")).text
    file = await alice.get("/backups/files/download", name="one", path=f"/disk1/{NAME}")
    assert (file.text, file.headers["content-type"]) == ("<script>alert(1)</script>", "application/octet-stream")
    assert file.headers["content-disposition"].startswith("attachment; filename*=UTF-8''%3Cb%3E%22x%22%5Cx0d%5Cx0aSet")
    for path in ("/disk1/large", "/disk1"):
        with pytest.raises(httpx.TransportError):
            await alice.get("/backups/files/download", name="one", path=path)


async def test_an_archive_that_breaks_off_fails_in_tar(api: ServedApi, monkeypatch: pytest.MonkeyPatch) -> None:
    """It breaks off between two members. A client may keep what it has got."""
    monkeypatch.setattr(files, "ENTRIES_MAX", 1)
    alice = await new_visitor(api)
    received = b""
    query = {"name": "one", "path": "/disk1"}
    async with alice.client.stream("GET", "/console/backups/files/download", params=query) as response:
        with suppress(httpx.TransportError):
            async for chunk in response.aiter_bytes():
                received += chunk
    assert not tar_accepts(received)


async def test_only_members_read_files_and_each_attempt_is_audited(api: ServedApi) -> None:
    """Readers are not offered the browser."""
    visitors = {
        "alice": (await new_visitor(api), 200),
        "rita": (await new_visitor(api, name="rita", role=ProjectRole.READER), 403),
        "mallory": (await new_visitor(api, "other", "mallory"), 403),
    }
    for name, (visitor, status) in visitors.items():
        assert ("/backups/files" in (await visitor.get("/backups/all")).text) == (status == 200)
        for route, path in (("/backups/files", "/disk1"), ("/backups/files/download", f"/disk1/{NAME}")):
            assert (await visitor.get(route, name="one", project="demo", path=path)).status_code == status
        entries, _ = await api.backend.audit.search(f"backups/files {name}", "", 50)
        assert [(each.status, "/disk1" in each.target) for each in entries] == [(status, True)] * 2
