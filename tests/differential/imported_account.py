"""An account in real Swift, and its import into Ringstead."""

from __future__ import annotations

import json
import random
import time
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest

from ringstead.cli import cli
from ringstead.commands.imports import endpoints
from ringstead.commands.imports.swift import server
from tests.differential.both import Servers
from tests.differential.exchange import Answer, exchange
from tests.differential.real_swift import PASSWORD
from tests.support import command_line

LARGE = random.Random(1).randbytes(1_200_000)
FAR = str(int(time.time()) + 10**6)
SHOWN = ("content-", "x-object-meta-", "etag", "x-delete-at", "x-object-manifest", "x-static", "x-object-version-id")


class Side:
    """An account on one of the servers, used by an administrator."""

    def __init__(self, port: int, token: str, project: str) -> None:
        self.port, self.token, self.project, self.account = port, token, project, f"AUTH_{project}"

    def ask(self, method: str, path: str, body: bytes = b"", query: str = "", **headers: str) -> Answer:
        lines = {"host": "test", "x-auth-token": self.token, "content-length": str(len(body))} | headers
        target = quote(f"/v1/{self.account}{'/' * bool(path)}{path}") + (f"?{query}" if query else "")
        sent = [(name.replace("_", "-").encode(), value.encode()) for name, value in lines.items()]
        return exchange(self.port, method, target.encode(), sent, body)

    def do(self, method: str, path: str, body: bytes = b"", query: str = "", **headers: str) -> Answer:
        """A request that must work."""
        answer = self.ask(method, path, body, query, **headers)
        assert answer.status < 300, (method, path, answer)
        return answer

    def put(self, path: str, body: bytes = b"", **headers: str) -> Answer:
        return self.do("PUT", path, body, **headers)

    def version(self, path: str, body: bytes = b"", **headers: str) -> str:
        return self.put(path, body, **headers).headers["x-object-version-id"]

    def manifest(self, path: str, *segments: dict[str, str]) -> None:
        self.do("PUT", path, json.dumps(segments).encode(), "multipart-manifest=put")

    def rows(self, container: str, query: str = "") -> list[dict[str, Any]]:
        return self.do("GET", container, query=f"format=json&{query}").json()

    def seen(self, *containers: str) -> dict[str, Any]:
        """What a client reads of every object and version."""
        found = {}
        for container in containers:
            versioned = "x-versions-enabled" in self.do("HEAD", container).headers
            for row in self.rows(container, "versions" if versioned else ""):
                path, query = f"{container}/{row['name']}", f"version-id={row['version_id']}" if versioned else ""
                answer = self.ask("GET", path, query=query)
                headers = {name: value for name, value in answer.headers.items() if name.startswith(SHOWN)}
                headers.pop("content-location", None)
                found[f"{path}?{query}"] = (
                    (answer.body, headers) if answer.status == 200 else answer.status,
                    row["is_latest"] if versioned else row["last_modified"],
                )
        return found


class Move:
    """An account in Swift (`old`), and its import into one of another name (`new`)."""

    def __init__(self, servers: Servers, folder: Path) -> None:
        self.servers, self.folder = servers, folder
        self.old, self.new = self.accounts()
        self.state = folder / "state.db"
        self.log_in(f"{self.old.project}:owner", f"{self.new.project}:owner")

    def accounts(self) -> tuple[Side, Side]:
        theirs, ours = self.servers.tokens["ops:root"]
        old = Side(self.servers.swift.port, theirs, self.servers.new_project())
        return old, Side(self.servers.ours.port, ours, self.servers.new_project())

    def log_in(self, old: str, new: str) -> None:
        for name, user, port in (("old", old, self.old.port), ("new", new, self.new.port)):
            text = (
                f"export ST_AUTH=http://127.0.0.1:{port}/auth/v1.0\nexport ST_USER={user}\nexport ST_KEY={PASSWORD}\n"
            )
            (self.folder / name).write_text(text)

    def words(self, *more: str) -> list[str]:
        files = {"--from-keys": self.folder / "old", "--to": self.folder / "new", "--state": self.state}
        return ["import", "swift", *(str(word) for pair in files.items() for word in pair), *more]

    def run(self, *words: str) -> command_line.Answer:
        return command_line.call(cli, self.words(*words))

    def result(self, *words: str, code: int = 0) -> dict[str, Any]:
        done = self.run("--json", *words)
        assert done.code == code, f"{done.out} {done.error}"
        return json.loads(done.out)

    def failures(self, *words: str) -> dict[str, str]:
        return {failure["key"]: failure["reason"] for failure in self.result(*words, code=1)["failed"]}

    def assert_same(self, *containers: str) -> None:
        assert self.new.seen(*containers) == self.old.seen(*containers)


@pytest.fixture
def move(servers: Servers, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Move:
    """Pages are short, and so are the pauses between attempts."""
    monkeypatch.setattr(server, "PAGE_ROWS", 3)
    monkeypatch.setattr(endpoints, "Retries", partial(endpoints.Retries, first_s=0.001, longest_s=0.01))
    return Move(servers, tmp_path)


def fill(old: Side) -> tuple[str, ...]:
    """One of each kind, with what refers to others listed before them."""
    old.put("z", x_storage_policy="cold")
    old.put("z/1", LARGE, x_object_meta_colour="grün", content_disposition="inline", x_delete_at=FAR)
    old.put("z/2", b"second", content_type="text/x-two")
    old.put("a", x_container_meta_web_index="i.html", x_container_read=".r:*,.r:-bad.example,.rlistings")
    old.manifest("a/inner", {"path": "z/1", "range": "5-99"}, {"data": "YQ=="}, {"path": "z/2"})
    old.manifest("a/also outer", {"path": "a/inner"}, {"path": "z/2"})
    old.put("a/dynamic", x_object_manifest="z/1")
    old.put("a/link", x_symlink_target="z/2")
    etag = old.do("HEAD", "a/also outer").headers["x-manifest-etag"]
    old.put("a/a static link", x_symlink_target="a/also%20outer", x_symlink_target_etag=etag)
    old.put("v", x_versions_enabled="true")
    old.put("v/o", b"one", x_object_meta_n="1")
    old.do("DELETE", "v/o")
    old.manifest("v/o", {"path": "z/2"})
    old.put("v/o", b"four", x_delete_at=FAR)
    old.put("past")
    old.put("h", x_history_location="past")
    old.put("h/o", b"one")
    old.do("DELETE", "h/o")
    old.put("h/o", b"two")
    return "a", "h", "past", "v", "z"
