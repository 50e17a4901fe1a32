"""The object store: what both dialects, the daemons and the services call.

Problem: put, get, describe, copy and delete objects such that what was acknowledged survives, is read by whoever asks
next, and stands in its container's listing.

Idea: parts side by side, each with one subject and given the parts that it needs:

    catalogs            accounts and containers as devices keep them: items and rows, by majority
    containers          containers, their listings, and the rows in them
    accounts            accounts
    records             the store's own small records, which never go back
    policies            the storage policies, and the default that new containers get
    policy_totals       what an account holds under each policy
    default_cors        the CORS rule of containers that have none
    keys                the keys of encrypted objects
    reads               objects: HEAD, GET
    commits             one version of an object, written under its condition and listed
    late_rows           rows that could not be written in time
    expiry_queue        which objects expire when
    leftover_segments   parts of multipart uploads whose object is gone
    writes              objects: PUT, POST, COPY, DELETE
    conversion_queue    objects that were not stored where they belong
    transitions         one version, converted to another storage policy or class
    events              notifications, queued for their targets
    changes             what is to be replicated to other sites
    archives            copies of what is replaced, in Swift's older versioning
    admission           quotas before a write, and events after it

`ObjectStore` makes them and offers their methods as its own. They are bound, not wrapped: a call costs what a call of the
part costs.

Rejected: a class for each subject that inherits the one before it (nobody could say what a method needs, and the last had
the names of all).

Invariants:
- Nothing is acknowledged that a majority of the object's and of the row's replicas do not have on stable storage.
  A pending entry (pending/) can stand in for the row.
- Every error is one of `proxy.store.model`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from proxy.store.default_cors import DefaultCors
from proxy.store.encryption.key_service import KeyService, MasterKeys, no_master_keys
from proxy.store.events.publisher import Publisher
from proxy.store.listings.accounts import Accounts
from proxy.store.listings.catalogs import Catalogs
from proxy.store.listings.containers import Containers
from proxy.store.listings.current_rows import show_current
from proxy.store.listings.expiry_queue import ExpiryQueue
from proxy.store.listings.late_rows import LateRows
from proxy.store.reads.object_reads import Reads
from proxy.store.records.stored import StoredRecords
from proxy.store.replicas.cluster import Cluster
from proxy.store.storage_classes.policy_registry import PolicyRegistry
from proxy.store.storage_classes.policy_totals import PolicyTotals
from proxy.store.writes.admission import Admission
from proxy.store.writes.leftover_segments import LeftoverSegments
from proxy.store.writes.object_commits import Commits
from proxy.store.writes.object_writes import Writes
from proxy.store.writes.transitions import Transitions
from proxy.store.writes.versions import Versions


class ObjectStore:
    """Accounts, containers and objects of one cluster. `now_us`, in microseconds, replaces the cluster's time.

    Without `master_keys` encrypted objects can be listed, described, repaired and deleted, but not read or written.
    """

    def __init__(
        self, cluster: Cluster, now_us: Callable[[], int] | None = None, *, master_keys: MasterKeys = no_master_keys
    ) -> None:
        self.cluster = cluster
        self.reached_us: Callable[[], int] = (lambda: 0) if cluster.is_copy else now_us or cluster.time.reached_us
        """The time that a majority of the machines has reached, or 0. Only this says that data is old enough to delete.

        In a copy it is always 0.
        """
        self.now_us = now_us = now_us or cluster.time.now_us
        """The best guess of the time: for dates, and for refusing what has expired."""
        self.catalogs = catalogs = Catalogs(cluster)
        self.containers = containers = Containers(catalogs)
        catalogs.pending.show_current = partial(show_current, containers)
        self.accounts = accounts = Accounts(catalogs, containers)
        self.late_rows = LateRows(containers)
        self.records = StoredRecords(containers, self.late_rows)
        self.policies = PolicyRegistry(self.cluster, self.records)
        containers.initial_metadata = self.policies.initial_metadata
        self.policy_totals = PolicyTotals(accounts, containers, self.policies)
        self.default_cors = DefaultCors(self.records)
        self.expiry_queue = ExpiryQueue(containers)
        # The keyring is an object itself, which is read and written without a key.
        self.keys: KeyService = KeyService(
            containers,
            lambda name: self.reads.read_object(*name),
            lambda name, body, request: self.writes.put_object(*name, body, request),
            master_keys,
            now_us,
            records=self.records,
        )
        self.reads = reads = Reads(containers, now_us, keys=self.keys)
        self.commits = commits = Commits(containers, reads, self.late_rows)
        self.leftover_segments = self.leavings = LeftoverSegments(containers, reads, commits)
        self.versions = versions = Versions(containers, self.late_rows)
        self.writes = writes = Writes(
            containers, reads, commits, self.late_rows, self.expiry_queue, self.leftover_segments, versions, now_us
        )
        self.conversion_queue = writes.conversion_queue
        self.changes = writes.changes
        self.transitions = Transitions(cluster, reads, self.late_rows, self.changes)
        self.events = Publisher(containers)
        admission = Admission(accounts, containers, reads, writes, self.events, now_us)
        self.archives = admission.archives

        self.create_account = accounts.create_account
        self.head_account = accounts.head_account
        self.update_account = accounts.update_account
        self.delete_account = accounts.delete_account
        self.ensure_account = accounts.ensure_account
        self.live_settings = accounts.live_settings
        self.account_metadata = accounts.account_metadata
        self.account_acl = accounts.account_acl
        self.had_account_acl = accounts.had_account_acl
        self.purge_account = self.bury_account = accounts.purge_account
        self.list_containers = accounts.list_containers

        self.create_container = containers.create_container
        self.head_container = containers.head_container
        self.update_container = containers.update_container
        self.delete_container = writes.delete_container
        self.ensure_container = containers.ensure_container
        self.cached_settings = containers.cached_settings
        self.settings = containers.settings
        self.forget_container = containers.forget_container
        self.unlist_container = containers.unlist_container
        self.container_timestamp = containers.container_timestamp
        self.is_home = containers.is_home
        self.check_home = containers.check_home
        self.list_objects = reads.list_objects
        self.put_row = containers.put_row

        self.head_object = reads.head_object
        self.open_object = reads.open_object
        self.read_object = reads.read_object
        self.open_segment = reads.open_segment
        self.read_version = reads.read_version
        self.describe = reads.describe
        self.find = reads.find

        self.put_object = admission.put_object
        self.put_manifest = admission.put_manifest
        self.update_object = admission.update_object
        self.change_held = writes.change_held
        self.copy_object = writes.copy_object
        self.delete_object = admission.delete_object
        self.convert_version = self.transitions.convert
        self.announce_end = writes.announce_end
        self.check_early = commits.check_early
        self.hold = commits.hold
        self.list_again = self.late_rows.list_again

        self.find_catalog = catalogs.find_catalog
        self.certain_catalog = catalogs.certain_catalog
        self.put_catalog = catalogs.put_catalog
        self.delete_catalog = catalogs.delete_catalog
        self.list_rows = catalogs.list_rows
        self.page_of = catalogs.page_of
