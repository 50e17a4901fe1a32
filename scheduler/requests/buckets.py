"""Requests about the buckets and keys that stacks create. The object store has all their state.

A bucket has no id, and its name can be used again. So its creator leaves a `mark` on it, and only a request with that
mark changes or deletes it.
"""

from __future__ import annotations

from dataclasses import field
from typing import TYPE_CHECKING

from scheduler.requests.base import InProject

if TYPE_CHECKING:
    from scheduler.answers.buckets import BucketDetails, BucketKeyDetails


class ShowBucket(InProject["BucketDetails"], action="bucket.show"):
    """UNAVAILABLE unless a majority answers. `hostname` is for the URL, if the store has no public one."""

    hostname: str = ""


class CheckBucket(InProject["dict[str, str]"], action="bucket.check-show"):
    """What `PutBucket` would refuse, by setting. A problem with the name is under `name`."""

    mark: str = ""
    settings_json: str = field(default="{}", repr=False)
    for_s3: bool = True


class PutBucket(InProject[None], action="bucket.put"):
    """Create a bucket unless it exists with this mark, and change these settings in their order.

    settings_json   S3's documents as maps, such as `lifecycle`, with null to remove one; and Swift's headers
    for_s3          the name follows S3's rules, and is unique among all projects
    """

    mark: str
    settings_json: str = field(default="{}", repr=False)
    for_s3: bool = True


class DeleteBucket(InProject[bool], action="bucket.delete"):
    """Whether it is gone. With `purge`, each request deletes some objects and versions, until none is left."""

    mark: str
    purge: bool = False


class ShowBucketKey(InProject["BucketKeyDetails"], action="bucket.key-show"):
    """`name` is that of the key's IAM user. The answer says whether its policy is the one for these buckets."""

    buckets: tuple[str, ...] = ()
    writes: bool = False


class PutBucketKey(InProject["BucketKeyDetails"], action="bucket.key-put"):
    """Have an IAM user for only these buckets. With `renew`, one new key replaces all that it has."""

    buckets: tuple[str, ...] = ()
    writes: bool = False
    renew: bool = False


class DeleteBucketKey(InProject[None], action="bucket.key-delete"):
    """Delete such a user with its keys, if it exists."""
