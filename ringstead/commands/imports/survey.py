"""What an import would do: what each bucket holds, how much of it is to be copied, and what Ringstead cannot take over.

Problem: an operator who switches the old server off finds out later that something is gone.

Idea: look for everything that Ringstead has no place for, count it by bucket, and name the option that accepts its loss.
Without that option nothing is copied.

Most of it shows in the bucket's settings and in listings. Encryption with keys that only clients have shows in a HEAD of
each object alone, which is done on request.
"""

from __future__ import annotations

import heapq
import threading
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import partial
from itertools import groupby
from typing import Any, Final

from proxy.migration.history import SourceRow, parse_page
from proxy.s3.errors import S3Error
from proxy.s3.request.imports import FINISHED, IMPORT, READ_THROUGH
from proxy.s3.request.names import check_new_bucket
from proxy.s3.xml import MalformedDocument
from ringstead.commands.imports.compare import Listed, Step, Verdict, decide, decide_versions, in_order, joined
from ringstead.commands.imports.endpoints import DOCUMENT, Endpoint, S3Failure
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.settings import Value, current, read_settings
from ringstead.commands.imports.transfer import AS_IMPORT, Job, Pair
from ringstead.commands.imports.workers import Workers
from ringstead.commands.output import count_text
from ringstead.errors import UsageError

LATEST_ONLY: Final = "--latest-only"
SKIP_SETTING: Final = "--skip-setting"
SKIP_UNREADABLE: Final = "--skip-unreadable"
MERGE: Final = "--merge"
_ARCHIVED: Final = ("GLACIER", "DEEP_ARCHIVE")


@dataclass(frozen=True)
class Choices:
    """What the operator's options say of every bucket."""

    overwrite: bool = False
    latest_only: bool = False
    read_through: bool = False
    inspect: bool = False
    tags: bool = False
    skipped: frozenset[str] = frozenset()
    """Names of settings."""
    renamed: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Loss:
    """Something that is not taken over, and the option that accepts it."""

    text: str
    option: str


@dataclass
class BucketPlan:
    """What is to be done with a bucket. With versions, each version and delete marker counts as an object."""

    pair: Pair
    exists: bool
    """In Ringstead."""
    read_through: bool = False
    finished: bool = False
    """It did read through; nothing may be imported any more."""
    versioned: bool = False
    """On both servers."""
    settings: dict[str, Value] = field(default_factory=dict)
    objects: int = 0
    size_bytes: int = 0
    copy_objects: int = 0
    copy_bytes: int = 0
    verdicts: Counter[Verdict] = field(default_factory=Counter)
    losses: list[Loss] = field(default_factory=list)
    deleted: list[tuple[str, str]] = field(default_factory=list)
    """Key and version id of copies that were deleted in Ringstead before read-through starts."""

    @property
    def locked(self) -> bool:
        """The locks of its versions are copied."""
        return bool(self.settings.get("object-lock"))


def choose_buckets(
    names: Sequence[str], wanted: Sequence[str], excluded: Sequence[str], renamed: Mapping[str, str]
) -> list[Pair]:
    """The buckets to import, by names and patterns. Raises UsageError for one that fits nothing."""
    for pattern in (*wanted, *renamed):
        if not any(fnmatchcase(name, pattern) for name in names):
            raise UsageError(f"the source has no bucket {pattern!r} that these keys can list")
    chosen = [
        Pair(name, renamed.get(name, name))
        for name in names
        if (not wanted or any(fnmatchcase(name, pattern) for pattern in wanted))
        and not any(fnmatchcase(name, pattern) for pattern in excluded)
    ]
    counts = Counter(pair.target for pair in chosen)
    for name, count in counts.items():
        if count > 1:
            raise UsageError(f"{count} buckets would become {name!r}; give them different names")
    return chosen


def check_bucket_names(pairs: Sequence[Pair]) -> None:
    """Raises UsageError for names that Ringstead refuses."""
    refused = []
    for pair in pairs:
        try:
            check_new_bucket(pair.target.encode())
        except S3Error:
            refused.append(pair)
    if refused:
        raise UsageError(
            f"Ringstead refuses the bucket names {', '.join(pair.target for pair in refused)};"
            f" choose others with --rename {refused[0].source}=NAME"
        )


def _objects(endpoint: Endpoint, bucket: str, headers: Mapping[str, str] | None = None) -> Iterator[Listed]:
    position: dict[str, Any] = {}
    while True:
        page = endpoint.ask("list_objects_v2", headers, Bucket=bucket, **position)
        for row in page.get("Contents", ()):
            yield Listed(row["Key"], row["ETag"].strip('"'), row["Size"], int(row["LastModified"].timestamp()))
        if not page.get("IsTruncated"):
            return
        position = {"ContinuationToken": page["NextContinuationToken"]}


def _versions(endpoint: Endpoint, bucket: str, headers: Mapping[str, str] | None = None) -> Iterator[SourceRow]:
    position: dict[str, Any] = {}
    while True:
        answer = endpoint.ask("list_object_versions", headers, Bucket=bucket, **position)
        try:
            page = parse_page(answer[DOCUMENT], versions=True)
        except MalformedDocument as error:
            raise S3Failure(endpoint.name, "", f"its listing of versions is not S3's: {error}") from error
        yield from page.rows
        if not page.next_query:
            return
        position = {
            name: answer[f"Next{name}"] for name in ("KeyMarker", "VersionIdMarker") if answer.get(f"Next{name}")
        }


class Survey:
    """Looks at buckets on both sides."""

    def __init__(self, source: Endpoint, target: Endpoint, memory: Memory, workers: Workers, choices: Choices) -> None:
        self._source = source
        self._target = target
        self._memory = memory
        self._workers = workers
        self._choices = choices

    def steps(self, plan: BucketPlan, exists: bool = True) -> Iterator[list[Step]]:
        """For each key of a bucket: what to do with its object, or with each of its versions."""
        return self._version_steps(plan, exists) if plan.versioned else self._object_steps(plan, exists)

    def _object_steps(self, plan: BucketPlan, exists: bool) -> Iterator[list[Step]]:
        there = in_order(_objects(self._source, plan.pair.source), self._source.name)
        here = _objects(self._target, plan.pair.target, AS_IMPORT) if exists else ()
        for source, found, note in joined(there, here, self._memory.objects(plan.pair.target) if exists else ()):
            verdict = decide(source, found, note, self._choices.overwrite)
            if verdict is Verdict.CONFLICT and plan.read_through:
                verdict = Verdict.KEPT  # clients are meant to write here
            yield [Step(verdict, source, found, note=note)]

    def _version_steps(self, plan: BucketPlan, exists: bool) -> Iterator[list[Step]]:
        there = in_order(_versions(self._source, plan.pair.source), self._source.name)
        here = _versions(self._target, plan.pair.target, AS_IMPORT) if exists else ()
        both = heapq.merge(((row, 0) for row in there), ((row, 1) for row in here), key=lambda pair: pair[0].key)
        for key, group in groupby(both, lambda pair: pair[0].key):
            sides: tuple[list[SourceRow], list[SourceRow]] = ([], [])
            for row, side in group:
                sides[side].append(row)
            notes = self._memory.versions(plan.pair.target, key) if exists else ()
            first, *rest = decide_versions(*sides, notes, self._choices.overwrite)
            if not self._choices.latest_only:
                yield [first, *rest]
            elif sides[1] or not (first.version and first.version.delete_marker):
                yield [first, *(step for step in rest if step.verdict is not Verdict.COPY)]

    def plan(self, pair: Pair) -> BucketPlan:
        """What would be done with a bucket. Raises S3Failure, UsageError."""
        state = self.state(pair)
        plan = BucketPlan(pair, bool(state), self._choices.read_through or state == READ_THROUGH, state == FINISHED)
        if plan.finished:
            return plan
        if plan.read_through and (self._choices.overwrite or self._choices.latest_only or self._choices.tags):
            raise UsageError(f"{pair.target}: with read-through, leave out --overwrite, --tags and --latest-only")
        self._plan_settings(plan)
        heads = _Heads(self._source)
        strangers, probe = False, plan.locked
        for step in (step for steps in self.steps(plan, plan.exists) for step in steps):
            source = step.source
            strangers = strangers or (step.here is not None and step.verdict is not Verdict.SAME)
            plan.verdicts[step.verdict] += source is not None or step.here is not None
            if source is None:
                continue
            plan.objects += 1
            plan.size_bytes += source.size_bytes
            if step.verdict is Verdict.KEPT and step.here is None and plan.read_through and state != READ_THROUGH:
                plan.deleted.append((source.key, step.here_id))
            if step.verdict is not Verdict.COPY:
                continue
            plan.copy_objects += 1
            plan.copy_bytes += source.size_bytes
            job = Job(pair, source, None, step.version)
            if probe and not job.delete_marker:
                plan.losses += self._hidden_locks(job)
                probe = False
            if self._choices.inspect and not job.delete_marker:
                self._workers.submit(partial(heads.look, job))
        self._workers.finish()
        plan.losses += heads.losses()
        if strangers and self._memory.source_of(pair.target) != pair.source:
            plan.losses.append(Loss("Ringstead has a bucket of this name that holds other objects", MERGE))
        return plan

    def state(self, pair: Pair) -> str:
        """What Ringstead says of the bucket (proxy.s3.request.imports); empty if it has none. Raises UsageError."""
        try:
            answer = self._target.ask("head_bucket", AS_IMPORT, Bucket=pair.target)
        except S3Failure as error:
            if error.status == 404:
                return ""
            if error.status == 403:
                raise UsageError(
                    f"the bucket {pair.target} belongs to somebody else in Ringstead; choose another name with"
                    f" --rename {pair.source}=NAME"
                ) from error
            raise
        state = answer["ResponseMetadata"]["HTTPHeaders"].get(IMPORT.decode())
        if not state:
            raise UsageError(f"{self._target.url} is no Ringstead of this version; upgrade its proxies first")
        return str(state)

    def _plan_settings(self, plan: BucketPlan) -> None:
        pair, skipped = plan.pair, self._choices.skipped
        found = read_settings(self._source, pair.source, self._choices.renamed, self._storage_classes)
        plan.settings = {name: value for name, value in found.values.items() if name not in skipped}
        plan.losses += [Loss(f"{name}: {why}", f"{SKIP_SETTING} {name}") for name, why in found.obstacles.items()]
        keeps_versions = bool(
            plan.settings.get("versioning") or (plan.exists and current(self._target, pair.target, "versioning"))
        )
        plan.versioned = found.versioned and keeps_versions
        if plan.read_through and found.versioned != keeps_versions:
            raise UsageError(f"{pair.target}: read-through needs versioning on both servers or on neither")
        if found.versioned and not keeps_versions:
            plan.losses.append(Loss("older versions, unless you enable versioning in Ringstead first", LATEST_ONLY))
            if plan.locked:
                plan.losses.append(Loss("object-lock: it needs versioning", f"{SKIP_SETTING} object-lock"))

    def _storage_classes(self) -> list[str]:
        """Those that have a storage policy in Ringstead. Raises S3Failure."""
        headers = self._target.ask("list_buckets", AS_IMPORT)["ResponseMetadata"]["HTTPHeaders"]
        return str(headers.get(IMPORT.decode(), "")).split(",")

    def _hidden_locks(self, job: Job) -> list[Loss]:
        """S3 leaves locks out of a GET, without an error, if the keys may not read them."""
        for operation in ("get_object_retention", "get_object_legal_hold"):
            try:
                self._source.ask(operation, **job.at_source)
            except S3Failure as error:
                if error.ends_all:
                    raise
                if error.status == 403:
                    return [Loss("object-lock: these keys may not read locks", f"{SKIP_SETTING} object-lock")]
        return []


class _Heads:
    """Counts what only a HEAD of each object shows."""

    def __init__(self, source: Endpoint) -> None:
        self._source = source
        self._lock = threading.Lock()
        self._encrypted = self._archived = self._forbidden = 0

    def look(self, job: Job) -> None:
        """Count one object. Raises S3Failure where no object can be read."""
        try:
            answer = self._source.ask("head_object", **job.at_source)
        except S3Failure as error:
            if error.ends_all:
                raise
            with self._lock:
                self._encrypted += error.status == 400  # asked without the client's key
                self._forbidden += error.status == 403
            return
        with self._lock:
            self._archived += answer.get("StorageClass") in _ARCHIVED and 'ongoing-request="false"' not in str(
                answer.get("Restore")
            )

    def losses(self) -> list[Loss]:
        """What was found."""
        found = (
            (self._encrypted, "object", " encrypted with a client's key", SKIP_UNREADABLE),
            (self._archived, "archived object", "", SKIP_UNREADABLE),
            (self._forbidden, "object", " that these keys may not read", SKIP_UNREADABLE),
        )
        return [Loss(count_text(count, noun) + more, option) for count, noun, more, option in found if count]
