"""What must hold of one link after healing. The invariants are in `sites.py`."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import md5
from itertools import combinations

from proxy.s3.request.replicas import REPLICA_HEADER
from proxy.sites.upload import stored_by
from proxy.store.bucket_settings.site_rules import Rule
from tests.sim.areas.sites_model import Act, Held, Site
from tests.sim.areas.sites_wan import Exchange, Wan
from tests.sim.world import Unsettled, Violation


@dataclass(frozen=True)
class Setup:
    """What a seed draws."""

    plain: bool
    versioned: bool
    target_versioned: bool
    both_ways: bool
    locks: bool
    rule: Rule
    expiring: tuple[str, ...]
    """The keys that lifecycle rules delete at the source."""
    compares: bool


class KeyCheck:
    """One key of one link. Its methods raise Violation and Unsettled."""

    def __init__(self, setup: Setup, source: Site, target: Site, wan: Wan, key: str) -> None:
        self._setup, self._source, self._target, self._key = setup, source, target, key
        self._ours, self._theirs = source.versions(key), target.versions(key)
        self._acknowledged: dict[str, Act] = {
            act.name: act
            for act in source.acts
            if act.key == key and act.kind in ("put", "delete") and act.acknowledged
        }
        path = f"/{target.bucket}/{key}"
        self._sent = [one for one in wan.writes if one.path == path]
        self._overtaken = wan.overtaken(path)

    def check(self) -> None:
        """All of it."""
        self._check_deleted_copies()
        keeps_ids = self._setup.versioned and not self._setup.plain
        if keeps_ids and len({held.name for held in self._theirs}) < len(self._theirs):
            raise Violation(self._told("a version is there twice"))
        wanted = [held for held in self._ours if self._setup.rule.delete_markers or not held.info.delete_marker]
        due = [held for held in wanted if self._is_due(held)]
        for held in due:
            if not (self._setup.plain and held.info.delete_marker):
                self._check_copy(held)
        if due and due[-1] is wanted[-1]:
            self._check_current(due[-1])
        if self._setup.versioned:
            self._check_order(due)
            self._check_deleted_versions()
            self._check_removed_markers()
        else:
            self._check_deleted_object()

    def _told(self, problem: str) -> str:
        return f"{problem}; {self._source.bucket} has {self._ours}, {self._target.bucket} has {self._theirs}"

    def _copies(self, name: str) -> list[Held]:
        return [held for held in self._theirs if held.name == name]

    def _deleted_by_client(self, site: Site, held: Held) -> bool:
        return bool(site.did("destroy" if self._setup.versioned else "delete", held))

    def _is_due(self, held: Held) -> bool:
        if self._deleted_by_client(self._target, held):
            return False
        if self._setup.both_ways and held.name in self._source.deleted:
            return False  # its origin has sent it again, and then followed the deletion
        later_wins = self._setup.both_ways and not self._setup.versioned
        if later_wins and any(other.written > held.written for other in self._theirs):
            return False
        return self._setup.compares or held.name in self._acknowledged

    def _check_copy(self, held: Held) -> None:
        setup, source, target = self._setup, self._source, self._target
        if not (copies := self._copies(held.name)):
            raise Unsettled(self._told(f"{held} is missing"))
        if not setup.plain and copies[-1].written != held.written:
            raise Unsettled(self._told(f"{held} has another time"))
        changes = [act for kind in ("tag", "lock", "unlock") for act in source.did(kind, held)]
        if not setup.compares and not all(act.acknowledged for act in changes):
            return
        if not (rivals := target.did("tag", held)):
            self._check_tags(held, copies)
        elif all(act.acknowledged for act in rivals) and held.tags != copies[-1].tags:
            raise Unsettled(self._told(f"the sites disagree on the tags of {held}"))
        if not target.did("unlock", held) and not any(copy.is_locked_like(held) for copy in copies):
            raise Unsettled(self._told(f"{held} has the locks {held.locks}, its copy {copies[-1].locks}"))

    def _check_tags(self, held: Held, copies: list[Held]) -> None:
        """Only clients of the source have changed them."""
        changes = [act for act in self._source.did("tag", held) if act.name]
        last = max((act.began_s for act in changes if act.acknowledged and not act.degraded), default=None)
        if last is not None and held.tags not in [
            act.tags for act in changes if act.degraded or act.acknowledged_s >= last
        ]:
            raise Violation(self._told(f"{held} has its old tags {held.tags} again"))
        if self._setup.plain and any("tagging" in one.query for one in self._overtaken):
            return
        if held.tags not in [copy.tags for copy in copies]:
            raise Unsettled(self._told(f"{held} has the tags {held.tags}, its copy {copies[-1].tags}"))

    def _check_current(self, newest: Held) -> None:
        """Only a later write may cover the copy: one from the target, or one whose deletion has not followed."""
        if self._setup.plain and any(map(_has_no_etag_to_name, self._overtaken)):
            return
        if not self._theirs:
            raise Unsettled(self._told(f"{newest} is missing"))
        top = self._theirs[-1]
        if self._setup.plain:
            later = [
                one for one in self._source.seen.values() if one.key == self._key and one.written >= newest.written
            ]
            fits = top.info.etag in [one.info.etag for one in later]
        else:
            fits = top.written >= newest.written
        if not fits:
            raise Unsettled(self._told(f"{newest} is not current"))

    def _check_order(self, due: list[Held]) -> None:
        """A version that was acknowledged before another began lies below it."""
        acts = [self._acknowledged[held.name] for held in due if held.name in self._acknowledged]
        for first, second in combinations([act for act in acts if act.kind == "put"], 2):
            ordered = first.acknowledged_s < second.began_s and not first.degraded
            if ordered and self._copies(first.name)[0].written > self._copies(second.name)[-1].written:
                raise Violation(self._told(f"{first.version} lies above {second.version}"))

    def _check_deleted_copies(self) -> None:
        setup, rule = self._setup, self._setup.rule
        if not (rule.delete_markers or rule.deletions) and any(one.method == "DELETE" for one in self._sent):
            raise Violation(self._told("a deletion was sent without a rule"))
        for held in self._target.deleted.values():
            if held.key != self._key or self._deleted_by_client(self._target, held):
                continue
            allowed = rule.deletions or (rule.delete_markers and held.info.delete_marker)
            if not allowed or setup.versioned != setup.target_versioned:
                raise Violation(self._told(f"{held} was deleted without a rule"))
            if setup.plain and held.info.delete_marker:
                asked = any(act.kind == "destroy" and act.key == self._key for act in self._source.acts)
            else:
                asked = self._deleted_by_client(self._source, held)
            lives = any(one.name == held.name for one in self._ours) and not setup.both_ways
            if lives or not (asked or self._key in setup.expiring):
                raise Violation(self._told(f"{held} was deleted only at the target"))

    def _check_deleted_versions(self) -> None:
        for name, put in self._acknowledged.items():
            if put.kind != "put" or any(held.name == name for held in self._ours):
                continue
            deletions = [act for act in self._source.acts if (act.kind, act.name) == ("destroy", name)]
            if not deletions and name not in self._target.seen:
                raise Violation(self._told(f"{put.version} has expired before it was copied"))
            if self._setup.rule.deletions and any(act.acknowledged for act in deletions):
                self._check_gone(self._copies(name))

    def _check_deleted_object(self) -> None:
        setup = self._setup
        follows = setup.rule.deletions or (setup.rule.delete_markers and setup.target_versioned)
        acts = [act for act in self._source.acts if act.key == self._key and act.kind in ("put", "delete")]
        known = setup.compares or (all(act.acknowledged for act in acts) and self._key not in setup.expiring)
        if follows and known and not self._ours and not setup.both_ways:
            self._check_gone([held for held in self._theirs[-1:] if not held.info.delete_marker])

    def _check_removed_markers(self) -> None:
        """Where that brings an object back. A plain server's markers can't be told apart."""
        for copy in self._theirs if self._setup.rule.delete_markers else ():
            removed = any(act.acknowledged for act in self._source.did("destroy", copy))
            left = [held for held in self._ours if held.name in self._acknowledged and held.written < copy.written]
            if copy.info.delete_marker and removed and left and all(held.name != copy.name for held in self._ours):
                self._check_gone([copy])

    def _check_gone(self, copies: list[Held]) -> None:
        """Their deletion has followed, unless they are locked or may have arrived after it."""
        for copy in copies:
            if copy.info.delete_marker:
                writes = [one for one in self._sent if copy.name in one.headers.get(REPLICA_HEADER.decode(), "")]
            else:
                writes = [one for one in self._sent if md5(one.body).hexdigest() == copy.name]
            was_locked = any(copy.locks) or self._target.did("unlock", copy)
            if not was_locked and not any(map(self._is_in_doubt, writes)):
                raise Unsettled(self._told(f"the deletion of {copy} has not followed"))

    def _is_in_doubt(self, write: Exchange) -> bool:
        """Only the answer tells a copy's id at a plain server, and the sender must live to record it."""
        unrecorded = self._setup.plain and stored_by(write.reply) not in self._source.recorded
        return not write.refused and (write.reply.status not in (200, 204) or write in self._overtaken or unrecorded)


def _has_no_etag_to_name(write: Exchange) -> bool:
    """S3 has no condition that tells one delete marker from another, or from a key that was never written."""
    return "if-none-match" in write.headers or (
        write.method == "DELETE" and not write.query and "if-match" not in write.headers
    )
