"""An import from its plan to its result: survey, copy, compare.

Problem: terabytes take days, clients go on writing, and somebody has to know in the end whether everything arrived.

Idea: three passes over the listings of both servers. The first counts and says what would be lost; the second copies; the
third compares again, and what it finds is the result. Each is cheap beside the copying: a listing has a thousand names a
request.

Invariants:
- Whatever was not copied is in the result, with the reason.
- A key's versions are copied newest first, so an interrupted import never shows an old one as current.
- Lifecycle rules and the policy come after the objects, since they could delete or refuse copies. With read-through clients
  need them at once, and the rules wait by themselves.
- Rules stay on between runs. Each run undoes what they did to copies that the source still has (`undo`).
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

import click

from proxy.s3.buckets.expiration import RULES_S
from proxy.store.listings.containers import CACHE_S
from proxy.store.version_names import NULL
from ringstead.commands.imports.compare import Copied, CopiedVersion, KeyVerdict, Listed, Step
from ringstead.commands.imports.differences import NO_RECEIPTS
from ringstead.commands.imports.endpoints import Endpoint, S3Failure
from ringstead.commands.imports.forecast import NEW_ETAG, Tally
from ringstead.commands.imports.hidden import head_row
from ringstead.commands.imports.locks import follow, locks_of
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.object_acls import follow_grants, read_grants
from ringstead.commands.imports.queries import query
from ringstead.commands.imports.remarks import warning
from ringstead.commands.imports.results import Failed, Result
from ringstead.commands.imports.settings import QUOTA, Value, conflicts, copy_setting, current, is_new
from ringstead.commands.imports.survey import SKIP_SETTING, BucketPlan, Choices, Survey
from ringstead.commands.imports.transfer import Job, Pair, Transfer
from ringstead.commands.imports.workers import CLEAN_UP_S, Amount, Limit, Progress, Workers, cleaned_up, show
from ringstead.errors import RingsteadError

__all__ = ["CLEAN_UP_S", "Failed", "Result", "S3Import", "cleaned_up"]

_PROGRESS_OBJECTS: Final = 100
_FIRST: Final = ("object-lock", "encryption")
"""Settings without which copies would be stored wrongly."""
_UNEQUAL: Final = {
    KeyVerdict.COPY: warning("changed meanwhile, and not copied yet; run the import again"),
    KeyVerdict.OBSOLETE: warning("hidden by a lifecycle rule meanwhile; run the import again"),
    KeyVerdict.KEPT: warning("changed or deleted in Ringstead, so the source's is not served (--overwrite copies it)"),
    KeyVerdict.GONE: warning("deleted at the source, and still in Ringstead (--delete)"),
}


class _Report:
    """Writes down how each object ended."""

    def __init__(self, result: Result) -> None:
        self._result = result
        self._lock = threading.Lock()

    def copied(self, pair: Pair, version: Listed) -> None:
        """Count a version that is now in Ringstead."""
        with self._lock:
            self._result.copied += 1
            self._result.copied_bytes += version.size_bytes

    def vanished(self, pair: Pair, key: str) -> None:
        """Count a key that was deleted at the source before it could be copied."""
        with self._lock:
            self._result.vanished += 1

    def deleted(self) -> None:
        """A copy was deleted."""
        with self._lock:
            self._result.deleted += 1

    def failed(self, job: Job, reason: str, unreadable: bool = False) -> None:
        """Record a version that could not be copied."""
        with self._lock:
            version = job.version.version_id if job.version else ""
            self._result.failed.append(Failed(job.pair.source, job.listed.key, reason, unreadable, version))

    @contextmanager
    def failures(self, job: Job) -> Iterator[None]:
        """Report what fails for this object alone."""
        try:
            yield
        except S3Failure as error:
            if error.ends_all:
                raise
            if error.status not in (404, 412) and error.code != "ImportSuperseded":  # else somebody has just changed it
                self.failed(job, str(error))


class S3Import:
    """Copies buckets from one server to another: `plan`, `prepare`, `run`."""

    def __init__(self, source: Endpoint, target: Endpoint, memory: Memory, workers: Workers, choices: Choices) -> None:
        self._source = source
        self._target = target
        self._memory = memory
        self._workers = workers
        self._choices = choices
        self._survey = Survey(source, target, memory, workers, choices)
        self._result = Result()
        self._report = _Report(self._result)

    def plan(self, pairs: Sequence[Pair]) -> Iterator[BucketPlan]:
        """What there is to do, bucket by bucket."""
        planned = {pair.target for pair in pairs}
        for pair in pairs:
            show(f"listing {pair.source}")
            plan = self._survey.plan(pair, planned)
            show("")
            yield plan

    def prepare(self, plans: Sequence[BucketPlan], all_settings: bool) -> None:
        """Create the buckets, with the settings that have to come first, or all. Raises RingsteadError, S3Failure."""
        show("creating buckets")
        for plan in plans:
            self._memory.begin_bucket(plan.pair.target, plan.pair.source, empty=not plan.exists)
            if not plan.exists:
                self._target.ask("create_bucket", Bucket=plan.pair.target)
                self._survey.state(plan.pair)
        for plan in plans:  # side by side: some settings take seconds to reach every proxy
            self._workers.submit(partial(self._first_settings, plan))
        self._workers.finish()
        if all_settings:
            self._other_settings(plans)
            for plan in plans:  # read-through serves what rules have deleted, but not what they have covered
                for steps in self._survey.steps(plan) if plan.read_through and plan.undone else ():
                    self._clear(plan, _rule_markers(steps) if self._survey.obstacle(plan, steps) else steps)
        show("")
        if failed := self._result.failed:
            raise RingsteadError(f"no object was copied: {failed[0].bucket}: {failed[0].reason}")

    def run(self, plans: Sequence[BucketPlan], limit_bytes_per_s: float | None, delete: bool, tags: bool) -> Result:
        """Copy what differs, then compare. Raises S3Failure where one of the servers refuses everything."""
        total = Amount(sum(plan.copy_objects for plan in plans), sum(plan.copy_bytes for plan in plans))
        with Progress(total) as progress:
            limit = Limit(limit_bytes_per_s, self._workers.stop)
            transfer = Transfer(
                self._source, self._target, self._memory, self._report, limit, progress, self._workers.add_parts
            )
            for plan in plans:
                self._copy_bucket(plan, transfer, delete, tags)
            self._workers.finish()
        for plan in plans:
            self._stamp(plan)
            if plan.exists and plan.has_rules and not plan.read_through:  # rules went on while the copies were updated
                for steps in self._survey.steps(plan):
                    if any(step.undoes_rule for step in steps):
                        self._copy_key(plan, transfer, steps)
                self._workers.finish()
            self._compare(plan, transfer)
        self._other_settings(plans)
        show("")
        return self._result

    # ---------------------------------------------------------------------------------------------------------- settings

    def _first_settings(self, plan: BucketPlan) -> None:
        self._stamp(plan)
        # Also where the source's is suspended: no history can be put below a null version that a client writes.
        if plan.settings.get("versioning") and (
            plan.read_through or not current(self._target, plan.pair.target, "versioning")
        ):
            self._copy_setting(plan, "versioning", {"Status": "Enabled"})
        for name in _FIRST:
            if name in plan.settings:
                self._copy_setting(plan, name, plan.settings[name])
        # The earlier quota could refuse copies, and the earlier rules could delete them after the last comparison.
        for name in (QUOTA, "lifecycle"):
            if name in plan.settings and self._is_outdated(plan, name):
                self._copy_setting(plan, name, {})
                if plan.settings[name]:
                    click.echo(f"{plan.pair.target}: its {name} has changed, and is off until this run ends", err=True)
                self._workers.stop.wait(CACHE_S if name == QUOTA else RULES_S)  # until no cache has it

    def _is_outdated(self, plan: BucketPlan, name: str) -> bool:
        """Whether Ringstead has the setting from an earlier run, and the source has changed it since."""
        bucket = plan.pair.target
        if not is_new(self._memory, bucket, name, plan.settings[name]) or not is_new(self._memory, bucket, name, {}):
            return False
        here = current(self._target, bucket, name)
        return bool(here) and not conflicts(self._memory, bucket, name, {}, here)

    def _stamp(self, plan: BucketPlan) -> None:
        """Have lifecycle rules record what they do to copies."""
        if not query(self._target, plan.pair.target, "stamp") and plan.has_rules:
            plan.remarks.append(NO_RECEIPTS)

    def _other_settings(self, plans: Sequence[BucketPlan]) -> None:
        def copy(plan: BucketPlan) -> None:
            for name, value in plan.settings.items():
                if name not in (*_FIRST, "logging") and not (name == "versioning" and plan.read_through):
                    self._copy_setting(plan, name, value)

        for plan in plans:
            self._workers.submit(partial(copy, plan))
        self._workers.finish()
        for plan in plans:  # last, since it needs the policy of the bucket that takes the logs
            if "logging" in plan.settings:
                self._copy_setting(plan, "logging", plan.settings["logging"])

    def _copy_setting(self, plan: BucketPlan, name: str, value: Value) -> None:
        try:
            copy_setting(self._target, self._memory, plan.pair.target, name, value, self._choices.overwrite)
        except S3Failure as error:
            if error.ends_all:
                raise
            reason = f"{name}: {error}; {SKIP_SETTING} {name} skips it"
            if name == QUOTA:  # version 0.2 copied none, and its scripts must still succeed
                plan.remarks.append(warning(reason))
            else:
                self._result.failed.append(Failed(plan.pair.source, "", reason))

    # ----------------------------------------------------------------------------------------------------------- objects

    def _job(self, plan: BucketPlan, step: Step) -> Job:
        listed = step.source or step.here
        assert listed is not None
        encryption = "encryption" not in self._choices.skipped
        return Job(plan.pair, listed, step.here, step.version, locks=plan.locked, encryption=encryption)

    def _copy_bucket(self, plan: BucketPlan, transfer: Transfer, delete: bool, tags: bool) -> None:
        for steps in self._survey.steps(plan):
            self._copy_key(plan, transfer, steps)
            for step in steps:
                if step.verdict is KeyVerdict.GONE and delete:
                    self._workers.submit(partial(self._delete, self._job(plan, step), step))
                elif step.verdict is KeyVerdict.SAME and tags:
                    self._workers.submit(partial(self._compare_tags, self._job(plan, step), step))

    def _copy_key(self, plan: BucketPlan, transfer: Transfer, steps: Sequence[Step]) -> None:
        if obstacle := self._survey.obstacle(plan, steps):
            for step in steps:
                if step.verdict is KeyVerdict.COPY:
                    self._report.failed(self._job(plan, step), obstacle.reason, obstacle.unreadable)
            steps = _rule_markers(steps)
        self._clear(plan, steps)
        if jobs := deque(self._job(plan, step) for step in steps if step.verdict is KeyVerdict.COPY):
            newest = jobs[0] if steps[0].verdict is KeyVerdict.COPY else self._job(plan, steps[0])
            self._workers.submit(partial(self._copy_next, transfer, jobs, newest))

    def _clear(self, plan: BucketPlan, steps: Sequence[Step]) -> None:
        """Make way for a key's copies. The notes go first, so that no crash leaves what looks like a client's deletion."""
        for step in steps:
            self._result.restored += step.undoes_rule
            if step.verdict is KeyVerdict.COPY and step.source and step.note and (step.receipt or step.version):
                identity = step.version.identity if step.version else ""
                self._memory.reopen(plan.pair.target, step.source.key, identity, step.receipt)
            elif step.verdict is KeyVerdict.OBSOLETE:
                job = self._job(plan, step)
                with self._report.failures(job):
                    self._remove(job, step)

    def _remove(self, job: Job, step: Step) -> None:
        """Delete exactly what was listed. A client may have overwritten an object or a null version since."""
        condition: dict[str, Any] = {"IfMatch": f'"{job.listed.etag}"'} if step.here_id in ("", NULL) else {}
        self._target.ask("delete_object", **_copy_of(job, step), **condition)

    def _copy_next(self, transfer: Transfer, jobs: deque[Job], newest: Job) -> None:
        """Copy an object, or the first of a key's missing versions and then the others."""
        job = jobs.popleft()

        def then(failed: bool) -> None:
            if failed and job is newest:
                for older in jobs:
                    self._report.failed(older, "the newest version was not copied, and this one would take its place")
            elif jobs:
                self._workers.add_parts([partial(self._copy_next, transfer, jobs, newest)])
            elif newest.delete_marker and job is not newest:
                with self._report.failures(newest):  # a lifecycle rule may have removed it while nothing was below it
                    transfer.put_marker(newest)

        job.then = then
        transfer.copy(job)

    def _compare_tags(self, job: Job, step: Step) -> None:
        """Give a copy the tags that its source has now."""
        if job.delete_marker:
            return
        with self._report.failures(job):
            there = self._source.ask("get_object_tagging", **job.at_source)["TagSet"]
            here = self._target.ask("get_object_tagging", **_copy_of(job, step))["TagSet"]
            if {tag["Key"]: tag["Value"] for tag in there} != {tag["Key"]: tag["Value"] for tag in here}:
                self._target.ask("put_object_tagging", **_copy_of(job, step), Tagging={"TagSet": there})

    def _compare_locks(self, job: Job, step: Step) -> None:
        """Verify a new copy's locks, and give an older one those that its source has now."""
        assert step.version is not None
        assert step.here is not None
        noted = step.note.locks if isinstance(step.note, CopiedVersion) else ""
        with self._report.failures(job):
            there = locks_of(self._source.ask("head_object", **job.at_source))
            if there.note != noted:
                follow(self._target, _copy_of(job, step), there, noted)
                note = CopiedVersion(step.version.identity, step.version.new_id, step.here.etag, there.note)
                self._memory.note_version(job.pair.target, job.listed.key, note)

    def _delete(self, job: Job, step: Step) -> None:
        """Delete a copy whose source is gone, unless somebody has changed it."""
        with self._report.failures(job):
            if self._survey.from_minio and not step.here_id and "/" in job.listed.key:
                row = head_row(self._source, job.pair.source, job.listed.key)
                if row is not None and not row.delete_marker:
                    return  # hidden by a key that is not listed either
            self._remove(job, step)
            if step.here_id in ("", NULL):
                self._memory.forget(job.pair.target, job.listed.key)
            self._report.deleted()

    def _compare_acl(self, plan: BucketPlan, job: Job, step: Step, tally: Tally) -> None:
        """Give a copy the grants of its source: once, and again with --tags."""
        assert step.here is not None
        place = (plan.pair.target, job.listed.key, step.here_id)
        noted, lost = self._memory.acl(*place) or (None, "")
        if noted is None or self._choices.tags:
            with self._report.failures(job):
                grants, lost = read_grants(self._source, job.at_source)
                if grants is not None:
                    wanted = grants if plan.public_acls else []
                    note = follow_grants(self._target, _copy_of(job, step), step.here.etag, wanted, noted)
                    self._memory.note_acl(*place, note, lost)
        if lost:
            tally.add(warning(lost), job.listed.key)

    def _last_steps(self, plan: BucketPlan, tally: Tally) -> Iterator[Step]:
        """All steps. Counts the keys whose current version is not the source's, which no single step shows."""
        for first, *rest in self._survey.steps(plan):
            others = [step.here_id for step in rest if step.verdict is KeyVerdict.OTHER]
            is_covered = any(first.here_id == NULL or other > first.here_id for other in others)
            if is_covered and first.source is not None and not plan.read_through:
                tally.add(warning("a version or delete marker in Ringstead hides the source's"), first.source.key)
            yield from (first, *rest)

    def _compare(self, plan: BucketPlan, transfer: Transfer) -> None:
        """Compare both listings once more, and the locks and ACLs."""
        result, tally = self._result, Tally()
        failed = {failure.key for failure in result.failed if failure.bucket == plan.pair.source}
        for count, step in enumerate(self._last_steps(plan, tally)):
            if not count % _PROGRESS_OBJECTS:
                show(f"comparing {plan.pair.source}: {count:,} of {plan.objects:,}")
            listed = step.source or step.here
            expected = step.verdict is KeyVerdict.KEPT and plan.read_through  # clients have switched
            if step.verdict in _UNEQUAL and listed is not None and listed.key not in failed and not expected:
                tally.add(_UNEQUAL[step.verdict], listed.key)
            if step.verdict is KeyVerdict.COPY and step.source is not None:
                result.newer += step.source.key not in failed
                continue
            result.compared[step.verdict] += 1
            if step.source is None or step.here is None:
                continue
            job = self._job(plan, step)
            if step.verdict is KeyVerdict.CONFLICT and step.source.key not in failed:
                self._report.failed(job, step.verdict.value + ("" if plan.versioned else "; --overwrite replaces it"))
            elif step.verdict is KeyVerdict.SAME:
                if step.note is None or (isinstance(step.note, Copied) and not step.note.complete):
                    transfer.note(job, step.source, step.here.etag)
                if step.source.etag != step.here.etag:
                    tally.add(NEW_ETAG, step.source.key)
                if plan.locked and not job.delete_marker:
                    self._workers.submit(partial(self._compare_locks, job, step))
                if plan.object_acls and not job.delete_marker:
                    self._workers.submit(partial(self._compare_acl, plan, job, step, tally))
        self._workers.finish()
        plan.remarks += tally.remarks()


def _rule_markers(steps: Sequence[Step]) -> list[Step]:
    return [step for step in steps if step.verdict is KeyVerdict.OBSOLETE and step.undoes_rule]


def _copy_of(job: Job, step: Step) -> dict[str, Any]:
    """The parameters that name the copy in Ringstead."""
    return {"Bucket": job.pair.target, "Key": job.listed.key} | ({"VersionId": step.here_id} if step.here_id else {})
