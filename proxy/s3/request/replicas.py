"""The header by which one Ringstead cluster replicates to another (see proxy.store.replica_marks).

    probe [KEY]                     HeadBucket answers with `ID VERSIONING LOCKABLE ACCOUNT ACCEPTS [batch]`; KEY is the
                                    digest of a sync key. HeadObject describes the object as stored, with
                                    `WRITTEN FINGERPRINT`
    batch                           a POST to the bucket has many PUTs (see replica_batches)
    refill WRITTEN KIND             HeadObject answers with `permit PERMIT`, which is 0 if that version may not be sent back
                                    (proxy.store.sites.refills). KIND is `object` or `marker`
    VERB DATA DESCRIPTION [EXTRAS]  a write, with the provenance of the data and of the description (see replica_extras)

    version    a PUT, upload or delete marker becomes the version whose id is DATA's timestamp; 412 if that exists
    object     without versioning, a PUT, upload or DELETE replaces only what was written before DATA's timestamp
    update     an empty PUT gives that version or object a new description, and stronger locks
    locks      the same for locks alone

A refill writes `VERB@PERMIT`. Releases without refills refuse that verb.

Invariant: every request can be repeated, or arrive late, without replacing a later write. A late upload can bring back a
deleted copy, because repairs must be able to. A late refill can't.
"""

from __future__ import annotations

from dataclasses import replace
from enum import StrEnum
from functools import lru_cache, partial
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from proxy.s3.errors import invalid_argument
from proxy.s3.request.replica_batches import BATCH
from proxy.store.model import NO_CONDITIONS, Conditions, Provenance
from proxy.store.replica_marks import pack_provenance, unpack_provenance
from proxy.store.version_names import id_of, parse_id

REPLICA_HEADER: Final = b"x-amz-ringstead-replica"
STATUS_HEADER: Final = b"x-amz-replication-status"
PROBE: Final = "probe"
REFILL: Final = "refill"
PERMIT: Final = "permit"


class Verb(StrEnum):
    """What a write from another site does."""

    VERSION = "version"
    OBJECT = "object"
    UPDATE = "update"
    LOCKS = "locks"


_VERBS: Final = {verb.value: verb for verb in Verb}


class ReplicaWrite(NamedTuple):
    """The header of a write."""

    verb: Verb
    data: Provenance
    description: Provenance
    extras: str = ""
    permit: int = 0

    @property
    def headers(self) -> dict[str, str]:
        verb = f"{self.verb}@{id_of(self.permit)}" if self.permit else self.verb
        value = f"{verb} {pack_provenance(self.data)} {pack_provenance(self.description)} {self.extras}"
        return {REPLICA_HEADER.decode(): value.rstrip()}

    @staticmethod
    @lru_cache(maxsize=1)  # a write asks twice
    def parse(value: bytes) -> ReplicaWrite:
        """Parse the header that marks a write as a replica from another site. Raises InvalidArgument."""
        text = value.decode("latin-1")
        first, *rest = text.split(" ", 3)
        verb, at, permit = first.partition("@")
        found = [provenance for word in rest[:2] if (provenance := unpack_provenance(word)) is not None]
        if len(found) != 2 or verb not in _VERBS or (at and not parse_id(permit)):
            raise invalid_argument(REPLICA_HEADER.decode(), text[:64], "Only another cluster sends this header.")
        return ReplicaWrite(_VERBS[verb], found[0], found[1], "".join(rest[2:]), parse_id(permit))

    def added_to(self, conditions: Conditions) -> Conditions:
        """The conditions of this write."""
        written, both = self.data.timestamp, (self.data, self.description)
        make = Conditions if conditions is NO_CONDITIONS else partial(replace, conditions)
        if self.verb is Verb.VERSION:
            return make(replica=both, refill_permit=self.permit, imported=written)
        return make(replica=both, refill_permit=self.permit, if_written_before=written, imported_time=written)


class TargetState(NamedTuple):
    """What a target bucket is."""

    id: str
    """Its `bucket_id`; empty if the server is not Ringstead."""
    versioning: str
    lockable: bool
    account: str = ""
    accepts_key: bool = True
    """Whether it takes the container sync that has asked."""
    exact_keys: bool = False
    """Whether a plain server is known to keep all keys apart."""
    takes_batches: bool = False


def pack_state(state: TargetState) -> bytes:
    """The answer to a probe."""
    bucket = f"{state.id} {state.versioning or '-'} {state.lockable:d}"
    batches = f" {BATCH}" if state.takes_batches else ""
    return f"{bucket} {quote(state.account)} {state.accepts_key:d}{batches}".encode()


def unpack_state(text: str) -> TargetState | None:
    """The reverse of `pack_state`; None for other text. Later releases may add words."""
    words = text.split()
    if len(words) < 5 or not parse_id(words[0]):
        return None
    bucket = words[0], words[1].strip("-"), words[2] == "1"
    return TargetState(*bucket, unquote(words[3]), words[4] == "1", takes_batches=BATCH in words[5:])
