"""Seeded random sequences that combine versions, archives, links, large objects, copies, ACLs and signed URLs.

Few names make the features meet. A sequence ends at its first difference, because the servers' states may differ from then
on. Requests that the manual lists as different are left out.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import random

import pytest

from tests.differential.both import Both
from tests.support.sizes import FULL_SIZE

SEED_COUNT = 200 if FULL_SIZE else 6
STEP_COUNT = 80
KINDS = {
    "plain": {},
    "versioned": {"X-Versions-Enabled": "true"},
    "stack": {"X-Versions-Location": "stack-archive"},
    "history": {"X-History-Location": "history-archive"},
}
NAMES = ("a", "b", "d/%C3%BC%20x")
SEGMENTS = ("c/s/1", "c/s/2", "c/s/3")
KEY = "secret"
NEVER = "4000000000"


class Sequence:
    def __init__(self, both: Both, seed: int) -> None:
        self.both = both
        self.random = random.Random(seed)
        self.containers = self.random.sample(list(KINDS), 2)
        self.version_ids: dict[str, list[str]] = {}
        self.not_restored: set[str] = set()
        """Markers and links: see "Symlinks and versions" in the manual."""
        self.has_static_links = self.has_restored = self.was_suspended = False
        both.ask("POST", "", x_account_meta_temp_url_key=KEY)
        for segment in SEGMENTS:
            both.put(segment, segment * 3)
        for container in self.containers:
            if container in ("stack", "history"):
                both.ask("PUT", f"{container}-archive")
            both.ask("PUT", container, headers=KINDS[container])

    def step(self) -> None:
        steps = {
            self.put: 4,
            self.read: 8,
            self.post: 2,
            self.delete: 2,
            self.copy: 3,
            self.link: 2,
            self.static_manifest: 2,
            self.dynamic_manifest: 1,
            self.list: 3,
            self.by_version: 3,
            self.share: 1,
            self.suspend: 0.3,
        }
        self.random.choices(list(steps), list(steps.values()))[0]()

    def path(self) -> str:
        return f"{self.random.choice(self.containers)}/{self.random.choice(NAMES)}"

    def some(self, **headers: str) -> dict[str, str]:
        return {name: value for name, value in headers.items() if self.random.random() < 0.25}

    def metadata(self) -> dict[str, str]:
        value = str(self.random.randrange(100))
        return self.some(
            x_object_meta_a=value, x_object_meta_b=value, content_type=f"x/{value}", cache_control="no-cache"
        )

    def ask(self, method: str, path: str, body: str | None = None, **arguments) -> None:
        if arguments.get("by") == "owner":
            del arguments["by"]
        elif arguments.get("by") == "other":
            arguments |= {
                "differs": "Refusals with `version-id`",
                "ignore": ["x-object-version-id", *arguments.get("ignore", ())],
            }
        answer = self.both.ask(method, path, body, **arguments)
        version_id = answer.headers.get("x-object-version-id")
        if version_id and method in ("PUT", "DELETE") and path.startswith("versioned") and "by" not in arguments:
            self.version_ids.setdefault(path.partition("?")[0], []).append(version_id)
            if method == "DELETE" or "x_symlink_target" in arguments or "symlink" in path:
                self.not_restored.add(version_id)

    def put(self) -> None:
        body = self.random.randbytes(self.random.choice((0, 1, 20))).hex()
        self.ask("PUT", self.path(), body, by=self.caller(), **self.metadata())

    def caller(self) -> str:
        return self.random.choices(("owner", "other"), (6, 1))[0]

    def read(self) -> None:
        method, path = self.random.choice(("GET", "GET", "HEAD")), self.path()
        query = self.random.choice(("", "", "", "?symlink=get", "?part-number=1", "signed"))
        if "symlink" in query and path.startswith("versioned") and self.has_restored:
            query = ""
        if query == "signed":
            message = f"{method}\n{NEVER}\n/v1/{self.both.account}/{path.replace('%C3%BC%20', 'ü ')}"
            signature = hmac.new(KEY.encode(), message.encode(), hashlib.sha256).hexdigest()
            self.ask(method, f"{path}?temp_url_sig={signature}&temp_url_expires={NEVER}", by=None)
        else:
            headers = {} if "part" in query else self.some(range=self.random.choice(("bytes=1-20", "bytes=-3")))
            # A versioned manifest is shown as a link to its JSON, which holds times.
            ignored = ["x-symlink-target-etag", "x-symlink-target-bytes"] if path.startswith("versioned") else []
            self.ask(method, path + query, by=self.caller(), ignore=ignored, **headers)

    def post(self) -> None:
        self.ask("POST", self.path(), **self.metadata())

    def delete(self) -> None:
        self.ask("DELETE", self.path())

    def copy(self) -> None:
        source, target = self.path(), self.path()
        query = self.random.choice(("", "", "?symlink=get", "?multipart-manifest=get"))
        if "symlink" in query and (source.startswith("versioned") or source == target or self.has_static_links):
            query = ""  # Swift would copy the link that it keeps in a versioned object's place
        headers = self.metadata() | ({} if "symlink" in query else self.some(x_fresh_metadata="true"))
        if self.random.random() < 0.5:
            self.ask("COPY", source + query, destination=target, **headers)
        else:
            self.ask("PUT", target + query, x_copy_from=source, **headers)

    def link(self) -> None:
        path, target = self.path(), self.random.choice((self.path(), self.path(), SEGMENTS[0]))
        if target == path or target.startswith("versioned"):
            target = SEGMENTS[1]
        headers = self.metadata()
        if self.random.random() < 0.3 and (target in SEGMENTS or not path.startswith(("stack", "history"))):
            # Swift can't archive a static link whose target has changed. A manifest's ETag holds times.
            found = self.both.ask("HEAD", target).headers
            if "x-manifest-etag" not in found:
                headers["x_symlink_target_etag"] = found.get("etag", "0" * 32).strip('"')
                self.has_static_links = True
        self.ask("PUT", path, x_symlink_target=target, differs="Error pages", ignore=["body"], **headers)

    def static_manifest(self) -> None:
        entries = [{"path": f"/{segment}"} for segment in self.random.choices(SEGMENTS, k=self.random.randint(1, 3))]
        if self.random.random() < 0.3:
            entries[0]["range"] = "2-6"
        if self.random.random() < 0.3:
            entries.append({"data": base64.b64encode(b"inline").decode()})
        self.ask("PUT", f"{self.path()}?multipart-manifest=put", json.dumps(entries), **self.metadata())

    def dynamic_manifest(self) -> None:
        self.ask("PUT", self.path(), x_object_manifest="c/s/", **self.metadata())

    def list(self) -> None:
        container = self.random.choice(self.containers)
        query = self.random.choice(("", "&delimiter=/", "&reverse=1", "&limit=2"))
        ignored = ["x-container-bytes-used", *(["slo_etag"] if self.has_static_links else [])]
        if container in ("stack", "history") and self.random.random() < 0.5:
            container += "-archive"
        elif container == "versioned" and self.random.random() < 0.7:
            ignored += ["is_latest"] if "limit" in query or "reverse" in query or self.has_restored else []
            query += "&versions"
        elif container == "versioned" and (self.has_static_links or self.has_restored):
            ignored += ["bytes", "hash", "slo_etag"]  # "Symlinks and versions" and "Restoring" in the manual
        self.ask("GET", f"{container}?format=json{query}", differs="Bytes of manifests", ignore=ignored)

    def by_version(self) -> None:
        if self.version_ids:
            path = self.random.choice(sorted(self.version_ids))
            version_id = self.random.choice(self.version_ids[path])
            restorable = version_id not in self.not_restored and not self.was_suspended
            method = self.random.choice(("GET", "HEAD", "DELETE", "COPY", "PUT" if restorable else "GET"))
            self.has_restored |= method == "PUT"
            more = {"COPY": {"destination": self.path()}, "PUT": {"ignore": ["etag"]}}  # a manifest's ETag holds times
            self.ask(method, f"{path}?version-id={version_id}", **more.get(method, {}))

    def share(self) -> None:
        acl = self.random.choice((f"{self.both.other_project}:owner", ""))
        header = self.random.choice(("X-Container-Read", "X-Container-Write"))
        self.ask("POST", self.random.choice(self.containers), headers={header: acl})

    def suspend(self) -> None:
        if "versioned" in self.containers:
            self.was_suspended = True
            self.ask("POST", "versioned", x_versions_enabled=self.random.choice(("true", "false")))


@pytest.mark.parametrize("seed", range(1, SEED_COUNT + 1))
def test_a_random_sequence(both, seed):
    """Every answer is Swift's."""
    sequence = Sequence(both, seed)
    for _ in range(STEP_COUNT):
        sequence.step()
        if both.problems:
            both.problems.insert(0, "\n".join(f"#{number} {line}" for number, line in enumerate(both.sent[:-1], 1)))
            break
