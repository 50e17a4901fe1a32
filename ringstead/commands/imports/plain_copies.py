"""Whether a copy from before its bucket had versions may make way for the source's history.

Problem: such a copy is the null version here, and no version is imported beside that. So it is deleted before its
replacement is written. It may be the last copy, and a client may have changed it without changing its ETag.

Idea: look for every obstacle first. If there is one, the copy stays and the key's new versions are reported.

Invariant: the copy goes only if the source serves the newest version, and also the replacement unless --delete is given.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from proxy.store.version_names import NULL
from ringstead.commands.imports.compare import KeyVerdict, Step
from ringstead.commands.imports.endpoints import Endpoint, S3Failure
from ringstead.commands.imports.forecast import Forecast
from ringstead.commands.imports.memory import Memory
from ringstead.commands.imports.object_acls import has_noted_grants
from ringstead.commands.imports.remarks import Level
from ringstead.commands.imports.transfer import Job, Pair, kept_headers

STAYS: Final = "the copy from before versioning stays"


class Obstacle(NamedTuple):
    """Why a key's versions are not copied."""

    cause: str
    unreadable: bool = False

    @property
    def reason(self) -> str:
        """The reason as it is reported."""
        return f"{STAYS}: {self.cause}"


def removes_plain_copy(step: Step) -> bool:
    """Whether the step deletes data, and not a rule's delete marker."""
    return step.verdict is KeyVerdict.OBSOLETE and not step.undoes_rule


@dataclass(frozen=True)
class PlainCopies:
    """Asks both servers, and changes nothing. The flags are the operator's options."""

    source: Endpoint
    target: Endpoint
    memory: Memory
    forecast: Forecast
    delete: bool
    overwrite: bool
    tags: bool
    encryption: bool

    def obstacle(self, pair: Pair, steps: Sequence[Step]) -> Obstacle | None:
        """The obstacle to a key's steps, one of which removes its plain copy. Raises S3Failure that ends the import."""
        if not self.delete and not any(step.replaces_plain for step in steps):
            return Obstacle("the source no longer has it; --delete replaces it with the source's versions")
        try:
            for step in steps:
                is_needed = step.replaces_plain or (step is steps[0] and step.verdict is KeyVerdict.COPY)
                if is_needed and (cause := self._cause(pair, step)):
                    return Obstacle(cause)
        except S3Failure as error:
            if error.ends_all:
                raise
            return Obstacle(str(error), error.forbids and error.server == self.source.name)
        return None

    def _cause(self, pair: Pair, step: Step) -> str:
        assert step.source is not None
        job = Job(pair, step.source, None, step.version, encryption=self.encryption)
        if job.delete_marker:
            return ""
        answer = self.source.ask("get_object", **job.at_source)  # a HEAD succeeds for archived objects too
        answer["Body"].close()
        for remark in self.forecast.copy(job, answer):
            if remark.level is Level.FAILS:
                return remark.text
        return self._change(job, answer) if step.replaces_plain and not self.overwrite else ""

    def _change(self, job: Job, answer: Mapping[str, Any]) -> str:
        """What the copy has and its replacement would not."""
        bucket, key = job.pair.target, job.listed.key
        copy = {"Bucket": bucket, "Key": key, "VersionId": NULL}
        acl = self.memory.acl(bucket, key, NULL) or self.memory.acl(bucket, key, "")
        if not has_noted_grants(self.target, copy, acl[0] if acl else None):
            return "its ACL was changed in Ringstead; --overwrite takes the source's"
        note = self.memory.copied(bucket, key)
        if note is None or (note.source_etag, note.source_modified_s) != (job.listed.etag, job.listed.modified_s):
            return ""  # an overwrite at the source replaces tags and metadata, as it does without versions
        there, here = _headers(answer), _headers(self.target.ask("head_object", None, **copy))
        if "content-type" not in there:
            here.pop("content-type", None)
        if here != there:
            return "its metadata differs from the source's; --overwrite takes the source's"
        if not self.tags and _tags(self.target, copy) != _tags(self.source, job.at_source):
            return "its tags differ from the source's; --tags takes the source's"
        return ""


def _headers(answer: Mapping[str, Any]) -> dict[str, str]:
    return kept_headers(answer["ResponseMetadata"]["HTTPHeaders"])


def _tags(server: Endpoint, place: Mapping[str, Any]) -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in server.ask("get_object_tagging", **place)["TagSet"]}
