"""What an import would do: what each bucket holds, how much of it is to be copied, and what Ringstead cannot take over.

Problem: an operator who switches the old server off finds out later that something is gone.

Idea: look for everything that Ringstead has no place for, count it by bucket, and name the option that accepts its loss.
Without that option nothing is copied.

Most of it shows in the bucket's settings and in listings. Encryption with keys that only clients have shows in a HEAD of
each object alone, which is done in a dry run and on request.
"""

from __future__ import annotations

import heapq
import threading
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from functools import cached_property, partial
from itertools import groupby, islice
from pathlib import Path
from typing import Any, Final, cast

from proxy.migration.history import SourceRow, parse_page
from proxy.s3.errors import S3Error
from proxy.s3.request.imports import FINISHED, IMPORT, READ_THROUGH
from proxy.s3.request.names import check_new_bucket
from proxy.s3.xml import MalformedDocument
from proxy.store.version_names import NULL
from ringstead.commands.imports import differences
from ringstead.commands.imports.compare import (
    KeyVerdict,
    Listed,
    Step,
    decide,
    decide_versions,
    in_order,
    joined,
    plain_notes,
)
from ringstead.commands.imports.endpoints import DOCUMENT, Endpoint, S3Failure
from ringstead.commands.imports.forecast import Forecast, Tally
from ringstead.commands.imports.hidden import KeyList, head_history, head_row, noted_times, with_hidden
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.minio.admin import INSPECTED_VERSIONS_MAX, inspect_bucket, is_minio
from ringstead.commands.imports.minio.drives import Hints, search_drives
from ringstead.commands.imports.object_acls import OBJECT_ACLS, are_in_force, ignores_groups, read_grants
from ringstead.commands.imports.plain_copies import Obstacle, PlainCopies, removes_plain_copy
from ringstead.commands.imports.remarks import Level, Remark, Topic, warning
from ringstead.commands.imports.settings import (
    CONFLICT,
    QUOTA,
    Value,
    adapt_minio,
    conflicts,
    current,
    is_new,
    read_settings,
)
from ringstead.commands.imports.transfer import AS_IMPORT, Job, Pair
from ringstead.commands.imports.undo import Undo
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
    drives: Sequence[Path] = ()
    key_list: KeyList = field(default_factory=dict)
    delete: bool = False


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
    verdicts: Counter[KeyVerdict] = field(default_factory=Counter)
    losses: list[Loss] = field(default_factory=list)
    deleted: list[tuple[str, str]] = field(default_factory=list)
    """Key and version id of copies that were deleted in Ringstead before read-through starts."""
    remarks: list[Remark] = field(default_factory=list)
    hints: Hints = field(default_factory=Hints)
    source_versioned: bool = False
    object_acls: bool = False
    public_acls: bool = False
    """Whether the ACLs of objects are read, and whether their grants to groups have an effect at the source."""
    has_rules: bool = False
    """Lifecycle rules, on either server."""
    undone: int = 0
    """Deletions and delete markers of lifecycle rules that are to be undone."""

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
    """Check that Ringstead takes the targets' names. Raises UsageError."""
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
            raise S3Failure(endpoint.name, "", f"its listing of versions is malformed: {error}") from error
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
        self._forecast = Forecast(target, self._storage_classes)
        self._plain_copies = PlainCopies(
            source,
            target,
            memory,
            self._forecast,
            delete=choices.delete,
            overwrite=choices.overwrite,
            tags=choices.tags,
            encryption="encryption" not in choices.skipped,
        )

    @cached_property
    def from_minio(self) -> bool:
        """Whether the source is MinIO. Raises S3Failure."""
        return bool(self._choices.drives) or is_minio(self._source)

    def steps(self, plan: BucketPlan, exists: bool = True) -> Iterator[list[Step]]:
        """What to do with each key of a bucket: with its object, or with each of its versions."""
        return self._version_steps(plan, exists) if plan.versioned else self._object_steps(plan, exists)

    def obstacle(self, plan: BucketPlan, steps: Sequence[Step]) -> Obstacle | None:
        """Why the steps of a key must not remove its copy from before versioning. Raises S3Failure."""
        if not any(map(removes_plain_copy, steps)):
            return None
        refusal = next((reason for _, reason in _with_refusals(steps) if reason), "")
        return Obstacle(refusal) if refusal else self._plain_copies.obstacle(plan.pair, steps)

    def _judged_steps(self, plan: BucketPlan) -> Iterator[tuple[Step, str]]:
        """All steps, each with the reason why it will fail, if any. Unreadable objects are counted apart."""
        for steps in self.steps(plan, plan.exists):
            obstacle = self.obstacle(plan, steps) if self._choices.inspect else None
            reason = obstacle.reason if obstacle and not obstacle.unreadable else ""
            for step, refusal in _with_refusals(steps):
                yield step, refusal or (reason if step.verdict is KeyVerdict.COPY else "")

    def _object_steps(self, plan: BucketPlan, exists: bool) -> Iterator[list[Step]]:
        def probe(key: str) -> Iterator[Listed]:
            row = head_row(self._source, plan.pair.source, key)
            if row is not None and not row.delete_marker:
                yield Listed(key, row.etag, row.size_bytes, row.modified_us // 1_000_000)

        listed = in_order(_objects(self._source, plan.pair.source), self._source.name)
        there = with_hidden(listed, sorted(plan.hints.versions), self._noted_keys(plan), probe)
        undo = Undo(self._target, self._memory, plan.pair.target)
        here = _objects(self._target, plan.pair.target, AS_IMPORT) if exists else ()
        for source, found, note in joined(there, here, self._memory.objects(plan.pair.target) if exists else ()):
            verdict = decide(source, found, note, self._choices.overwrite)
            if verdict is KeyVerdict.CONFLICT and plan.read_through:
                verdict = KeyVerdict.KEPT  # clients are meant to write here
            yield [undo.object_step(Step(verdict, source, found, note=note))]

    def _version_steps(self, plan: BucketPlan, exists: bool) -> Iterator[list[Step]]:
        def probe(key: str) -> list[SourceRow]:
            times = noted_times(self._memory.versions(plan.pair.target, key))
            times |= {name: at_us or times.get(name, 0) for name, at_us in plan.hints.versions.get(key, {}).items()}
            return head_history(self._source, plan.pair.source, key, times)

        listed = in_order(_versions(self._source, plan.pair.source), self._source.name)
        there = with_hidden(listed, sorted(plan.hints.versions), self._noted_keys(plan), probe)
        here = _versions(self._target, plan.pair.target, AS_IMPORT) if exists else ()
        both = heapq.merge(((row, 0) for row in there), ((row, 1) for row in here), key=lambda pair: pair[0].key)
        for key, group in groupby(both, lambda pair: pair[0].key):
            sides: tuple[list[SourceRow], list[SourceRow]] = ([], [])
            for row, side in group:
                sides[side].append(row)
            first, *rest = self._key_steps(plan, key, *sides) if exists else decide_versions(*sides, ())
            if not self._choices.latest_only:
                yield [first, *rest]
            elif sides[1] or not (first.version and first.version.delete_marker):
                yield [first, *(step for step in rest if step.verdict is not KeyVerdict.COPY or step.replaces_plain)]

    def _key_steps(self, plan: BucketPlan, key: str, there: list[SourceRow], here: list[SourceRow]) -> list[Step]:
        bucket = plan.pair.target
        plain = self._memory.copied(bucket, key)
        notes = plain_notes(there, plain) + self._memory.versions(bucket, key)
        steps = decide_versions(there, here, notes, self._choices.overwrite)
        return Undo(self._target, self._memory, bucket, self._choices.latest_only).version_steps(
            key, steps, here, plain
        )

    def _noted_keys(self, plan: BucketPlan) -> Iterable[str]:
        return self._memory.keys(plan.pair.target) if self.from_minio else ()

    def plan(self, pair: Pair, planned: Collection[str] = ()) -> BucketPlan:
        """What would be done with a bucket, among the `planned` ones. Raises S3Failure, UsageError."""
        state = self.state(pair)
        plan = BucketPlan(pair, bool(state), self._choices.read_through or state == READ_THROUGH, state == FINISHED)
        if plan.finished:
            return plan
        if plan.read_through and (self._choices.overwrite or self._choices.latest_only or self._choices.tags):
            raise UsageError(f"{pair.target}: with read-through, leave out --overwrite, --tags and --latest-only")
        self._plan_settings(plan)
        self._find_hidden(plan)
        self._plan_objects(plan, state)
        plan.remarks += [*self._refused_settings(plan, planned), *self._differences(plan, state)]
        return plan

    def _plan_objects(self, plan: BucketPlan, state: str) -> None:
        pair, tally = plan.pair, Tally()
        heads = _Heads(self._source, self._forecast, tally, plan.object_acls)
        strangers, probe = False, plan.locked
        unseen = set(self._choices.key_list.get(pair.source, ()))
        for step, refusal in self._judged_steps(plan):
            plan.undone += step.undoes_rule
            source = step.source
            strangers = strangers or (step.here is not None and step.verdict is not KeyVerdict.SAME)
            plan.verdicts[step.verdict] += source is not None or step.here is not None
            if source is None:
                continue
            unseen.discard(source.key)
            if refusal:
                tally.add(Remark(Level.FAILS, refusal), source.key)
            plan.objects += 1
            plan.size_bytes += source.size_bytes
            if step.verdict is KeyVerdict.KEPT and step.here is None and plan.read_through and state != READ_THROUGH:
                plan.deleted.append((source.key, step.here_id))
            if step.verdict is not KeyVerdict.COPY:
                continue
            plan.copy_objects += 1
            plan.copy_bytes += source.size_bytes
            job = Job(pair, source, None, step.version, encryption="encryption" not in self._choices.skipped)
            if probe and not job.delete_marker:
                plan.losses += self._hidden_locks(job)
                probe = False
            if self._choices.inspect and not job.delete_marker:
                self._workers.submit(partial(heads.sample, job))
        self._workers.finish()
        plan.losses += heads.losses()
        if strangers and self._memory.source_of(pair.target) != pair.source:
            plan.losses.append(Loss("Ringstead has a bucket of this name that holds other objects", MERGE))
        for key in unseen:
            tally.add(warning("named in --key-list, but not at the source"), key)
        plan.remarks += tally.remarks()

    def _find_hidden(self, plan: BucketPlan) -> None:
        bucket = plan.pair.source
        if self._choices.drives:
            plan.hints = search_drives(self._choices.drives, bucket)
        elif self.from_minio:
            lister = _versions if plan.source_versioned else _objects
            rows = cast("Iterator[SourceRow | Listed]", lister(self._source, bucket))
            keys = [row.key for row in islice(rows, INSPECTED_VERSIONS_MAX + 1)]
            if len(keys) > INSPECTED_VERSIONS_MAX:
                plan.hints.doubt = f"buckets of more than {INSPECTED_VERSIONS_MAX:,} objects are not searched"
            elif keys:
                plan.hints = inspect_bucket(self._source, bucket)
                if any("\\" in key for key in keys):
                    plan.hints.doubt = "its own search skips folders with a backslash"
        if found := plan.hints.versions:
            text = f"found {count_text(len(found), 'key')} that MinIO does not list, such as {min(found)!r}"
            plan.remarks.append(Remark(Level.NOTE, text))
            if plan.read_through:
                text = "read-through and `import finish` can miss hidden keys until this import has copied them"
                plan.remarks.append(warning(text, Topic.HIDDEN_KEYS))
        if plan.hints.doubt:
            plan.remarks.append(differences.hidden_keys(plan.hints.doubt))
        for key, ids in self._choices.key_list.get(bucket, {}).items():
            found[key] = dict.fromkeys(ids, 0) | found.get(key, {})

    def _refused_settings(self, plan: BucketPlan, planned: Collection[str]) -> Iterator[Remark]:
        bucket = plan.pair.target
        for name, value in plan.settings.items():
            if plan.exists and not is_new(self._memory, bucket, name, value):
                continue
            reason = self._forecast.setting(bucket, name, plan.settings, planned) if value else ""
            if plan.exists and not reason and not self._choices.overwrite:
                here = current(self._target, bucket, name)
                reason = CONFLICT if conflicts(self._memory, bucket, name, value, here) else ""
            if reason:
                yield Remark(
                    Level.WARNING if name == QUOTA else Level.FAILS, f"{name}: {reason} ({SKIP_SETTING} {name})"
                )

    def _differences(self, plan: BucketPlan, state: str) -> Iterator[Remark]:
        bucket = plan.pair.target
        yield differences.USERS
        if plan.versioned and plan.objects:
            yield differences.VERSION_IDS
        if self.from_minio and "cors" not in self._choices.skipped:
            has_rules = plan.settings.get("cors") or self._setting_here(plan, "cors")
            if not has_rules and not differences.allows_any_origin(self._target, bucket):
                yield differences.CORS
        here, wanted = self._setting_here(plan, "lifecycle"), plan.settings.get("lifecycle")
        plan.has_rules = bool(here or wanted)
        rules = (
            wanted
            if wanted is not None and (not plan.exists or is_new(self._memory, bucket, "lifecycle", wanted))
            else here
        )
        old_tags = plan.verdicts[KeyVerdict.SAME] > 0 and not self._choices.tags and state != READ_THROUGH
        yield from differences.of_rules(rules, versioned=plan.versioned, old_tags=old_tags)
        if (quota := plan.settings.get(QUOTA)) and plan.size_bytes > int(quota["Bytes"]):
            yield warning("it holds more than its quota; once that is set, Ringstead refuses writes and further copies")
        if plan.read_through and plan.object_acls and plan.copy_objects:
            yield warning(f"objects get their ACLs only at the end of the import ({SKIP_SETTING} {OBJECT_ACLS})")

    def _setting_here(self, plan: BucketPlan, name: str) -> Value:
        """Empty also if the keys may not read it."""
        try:
            return current(self._target, plan.pair.target, name) if plan.exists else {}
        except S3Failure as error:
            if not error.forbids:
                raise
            return {}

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
            raise UsageError(f"{self._target.url} does not run this version of Ringstead; upgrade its proxies first")
        return str(state)

    def _plan_settings(self, plan: BucketPlan) -> None:
        pair, skipped = plan.pair, self._choices.skipped
        found = read_settings(self._source, pair.source, self._choices.renamed, self._storage_classes)
        if self.from_minio:
            adapt_minio(found, self._source, pair.source)
        plan.remarks += [one for name, remarks in found.remarks.items() if name not in skipped for one in remarks]
        plan.source_versioned = found.versioned
        plan.object_acls = not self.from_minio and OBJECT_ACLS not in skipped and are_in_force(found.values)
        plan.public_acls = not ignores_groups(found.values)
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
        """Return the storage classes that have a storage policy in Ringstead. Raises S3Failure."""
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


def _with_refusals(steps: Sequence[Step]) -> Iterator[tuple[Step, str]]:
    """The steps of one key, each with the reason why it will fail, if any (proxy.store.imported)."""
    staying = {step.here_id: step.verdict for step in steps if step.here and step.verdict is not KeyVerdict.OBSOLETE}
    newest = max(staying, default="")
    for step in steps:
        reason = step.verdict.value if step.verdict is KeyVerdict.CONFLICT else ""
        if step.verdict is KeyVerdict.COPY and step.version is not None:
            if NULL in staying:
                reason = "the key has a null version in Ringstead; --rename copies into another bucket"
            elif staying.get(newest) is KeyVerdict.OTHER and newest < step.here_id:
                reason = "it would hide a version that a client wrote; --rename copies into another bucket"
        yield step, reason


class _Heads:
    """Counts what only a HEAD of each object shows."""

    def __init__(self, source: Endpoint, forecast: Forecast, tally: Tally, acls: bool) -> None:
        self._source = source
        self._forecast = forecast
        self._tally = tally
        self._acls = acls
        self._lock = threading.Lock()
        self._encrypted = self._archived = self._forbidden = 0

    def sample(self, job: Job) -> None:
        """Count one object. Raises S3Failure where no object can be read."""
        try:
            answer = self._source.ask("head_object", **job.at_source)
            lost = read_grants(self._source, job.at_source)[1] if self._acls else ""
        except S3Failure as error:
            if error.ends_all:
                raise
            with self._lock:
                self._encrypted += error.status == 400  # asked without the client's key
                self._forbidden += error.status == 403
            return
        for remark in self._forecast.copy(job, answer) + ([warning(lost)] if lost else []):
            self._tally.add(remark, job.listed.key)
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
