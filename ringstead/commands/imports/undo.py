"""Which differences between the servers are the work of lifecycle rules or of an earlier run, and no client's.

Problem: `compare` takes every missing copy for a client's deletion, and every unknown version for a client's write.

Idea: ask Ringstead about exactly those (proxy.store.expired_copies). A copy with an unused receipt is copied again, and a
rule's delete marker is removed. So is a copy from before the bucket had versions, once its key gets more versions: it is
the null version here, below which nothing can be imported. `plain_copies` says when it must stay.

Invariants:
- Nothing is restored or removed without positive evidence: a receipt, a label, or the import's own note.
- No restored version becomes current in place of one that a client deleted.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from proxy.migration.history import SourceRow
from proxy.store.version_names import NULL
from ringstead.commands.imports.compare import Copied, KeyVerdict, Step
from ringstead.commands.imports.endpoints import Endpoint
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.queries import query


class Undo:
    """Corrects the steps of one bucket, and changes nothing. Methods raise S3Failure."""

    def __init__(self, target: Endpoint, memory: Memory, bucket: str, latest_only: bool = False) -> None:
        self._target = target
        self._memory = memory
        self._bucket = bucket
        self._latest_only = latest_only

    def object_step(self, step: Step) -> Step:
        """The step for a bucket without versions."""
        if step.source is None or step.here is not None or step.note is None:
            return step
        receipt = self._receipt(step.source.key, NULL, step.note.etag)
        return replace(step, verdict=KeyVerdict.COPY, receipt=receipt) if receipt else step

    def version_steps(
        self, key: str, steps: Sequence[Step], here: Sequence[SourceRow], plain: Copied | None
    ) -> list[Step]:
        """The steps for the versions of one key. `plain` is its note from before the bucket had versions."""
        steps = self._restored(key, steps, plain)
        ours = {step.here_id for step in steps if step.verdict is not KeyVerdict.OTHER or _is_plain_copy(step, plain)}
        markers = {
            row.version_id
            for row, below in zip(here, [*here[1:], None], strict=False)
            if row.delete_marker
            and row.version_id not in ours
            and (below is None or below.delete_marker or below.version_id in ours)
            and query(self._target, self._bucket, "rule-marker", key=key, version=row.version_id)
        }
        at_source = steps[0].source is not None
        grows = any(step.verdict is KeyVerdict.COPY for step in (steps[:1] if self._latest_only else steps))
        has_plain = any(_is_plain_copy(step, plain) for step in steps)
        kept, obsolete = [], []
        for step in steps:
            if (step.here_id in markers and at_source) or (_is_plain_copy(step, plain) and grows):
                obsolete.append(Step(KeyVerdict.OBSOLETE, None, step.here, here_id=step.here_id))
                if step.version is not None:
                    new_id = step.version.new_id
                    kept.append(replace(step, verdict=KeyVerdict.COPY, here=None, here_id=new_id, replaces_plain=True))
            elif has_plain and grows and _copies_null_version(step):  # the source has overwritten the object
                kept.append(replace(step, replaces_plain=True))
            elif step.verdict is KeyVerdict.OTHER and (step.here_id in markers or step.here_id in ours):
                kept.append(replace(step, verdict=KeyVerdict.GONE))
            else:
                kept.append(step)
        return kept + obsolete

    def _restored(self, key: str, steps: Sequence[Step], plain: Copied | None) -> list[Step]:
        result: list[Step] = []
        covered = False
        for step in steps:
            receipt = ""
            if step.here is None and step.version is not None and step.note is not None and (covered or not result):
                receipt = self._receipt(key, step.here_id, step.note.etag)
                if not receipt and plain is not None and step.version.version_id == NULL:
                    receipt = self._receipt(key, NULL, plain.etag)
            result.append(replace(step, verdict=KeyVerdict.COPY, receipt=receipt) if receipt else step)
            covered = covered or result[-1].verdict is not KeyVerdict.KEPT
        return result

    def _receipt(self, key: str, version: str, etag: str | None) -> str:
        receipt = query(self._target, self._bucket, "receipt", key=key, version=version, etag=etag or "")
        return receipt if receipt and not self._memory.has_used(self._bucket, key, receipt) else ""


def _copies_null_version(step: Step) -> bool:
    row = step.version
    return step.verdict is KeyVerdict.COPY and row is not None and row.version_id == NULL and not row.delete_marker


def _is_plain_copy(step: Step, plain: Copied | None) -> bool:
    """Whether the import wrote this version before the bucket had versions."""
    return step.here_id == NULL and step.here is not None and plain is not None and step.here.etag == plain.etag
