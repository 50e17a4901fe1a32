"""The policy of an IAM user who may use the objects of some buckets, and nothing else."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Final

from proxy.access.actions import Action
from proxy.access.policy import BUCKET_ARN

_READS: Final = (
    Action.LIST_BUCKET,
    Action.GET_BUCKET_LOCATION,
    Action.GET_BUCKET_VERSIONING,
    Action.GET_BUCKET_OBJECT_LOCK_CONFIGURATION,
    Action.GET_OBJECT,
    Action.GET_OBJECT_ATTRIBUTES,
    Action.GET_OBJECT_TAGGING,
    Action.GET_OBJECT_VERSION,
    Action.LIST_BUCKET_VERSIONS,
)
_WRITES: Final = (
    Action.PUT_OBJECT,
    Action.PUT_OBJECT_TAGGING,
    Action.DELETE_OBJECT,
    Action.LIST_BUCKET_MULTIPART_UPLOADS,
    Action.LIST_MULTIPART_UPLOAD_PARTS,
    Action.ABORT_MULTIPART_UPLOAD,
)
"""Without DeleteObjectVersion, so that a stolen key cannot destroy older versions."""


def buckets_policy(buckets: Iterable[str], *, writes: bool) -> str:
    """The Deny also overrides what other buckets and roles grant to all users, or to an earlier user of the same name."""
    arns = [BUCKET_ARN + re.sub(r"[*?$]", r"${\g<0>}", bucket) + end for bucket in buckets for end in ("", "/*")]
    actions = [f"s3:{action.value}" for action in (_READS + _WRITES if writes else _READS)]
    statements = [
        {"Effect": "Allow", "Action": actions, "Resource": arns},
        {"Effect": "Deny", "Action": "*", "NotResource": arns},
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": statements})
