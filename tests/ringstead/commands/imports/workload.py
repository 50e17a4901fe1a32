"""Random clients of one bucket at MinIO, and the comparison of that bucket on two servers.

The clients remember every version that they made, so the comparison depends on no listing of MinIO.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from random import Random
from typing import Any

from botocore.exceptions import ClientError

PART_BYTES = 5 * 1024**2
KEYS = ("a", "a/b", "a/b/c", "a/d/", "a-b", "e/ü +%[1]", "e", "f/g", "h")
LAYOUTS = (
    {1: PART_BYTES, 2: 0},
    {1: PART_BYTES, 3: 9},
    {1: PART_BYTES, 3: PART_BYTES + 1, 4: 2},
    {7: 5},
    {1: 0},
)
"""Sizes by part number."""


def put_parts(client: Any, place: Mapping[str, str], bodies: Mapping[int, bytes], **more: Any) -> Any:
    """A multipart upload with these part numbers."""
    upload = {**place, "UploadId": client.create_multipart_upload(**place, **more)["UploadId"]}
    fields = ("ETag", "ChecksumCRC32") if "ChecksumAlgorithm" in more else ("ETag",)
    made = {number: client.upload_part(**upload, PartNumber=number, Body=body) for number, body in bodies.items()}
    parts = [{"PartNumber": number, **{name: part[name] for name in fields}} for number, part in made.items()]
    return client.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def served(client: Any, **place: str) -> Any:
    """All that a reader gets of an object or version; or the status of the refusal."""
    try:
        answer = client.get_object(**place)
        tags = client.get_object_tagging(**place)["TagSet"] if answer.get("TagCount") else []
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]
    digest = hashlib.sha256(answer["Body"].read()).hexdigest()[:12]
    return digest, answer["ETag"], answer["ContentType"], answer["Metadata"], tags


class Workload:
    """Creates the bucket."""

    def __init__(self, old: Any, bucket: str) -> None:
        self.bucket = bucket
        self._old = old
        self._random = Random(bucket)
        self._ids: dict[str, list[str]] = {key: [] for key in KEYS}
        """Oldest first."""
        self._versioning = ""
        old.create_bucket(Bucket=bucket)

    def set_versioning(self, status: str) -> None:
        if status != self._versioning:
            self._old.put_bucket_versioning(Bucket=self.bucket, VersioningConfiguration={"Status": status})
            self._versioning = status

    def set_rules(self) -> None:
        """Rules of one day: never due, unless a test lets days pass. One is about `witness`."""
        scopes = ({"Prefix": ""}, {"Prefix": "a"}, {"Tag": {"Key": "state", "Value": "draft"}})
        rules = [
            {"Filter": self._random.choice(scopes), "Expiration": {"Days": 1}},
            {"Filter": self._random.choice(scopes), "NoncurrentVersionExpiration": {"NoncurrentDays": 1}},
            {"Filter": {"Prefix": "witness"}, "Expiration": {"Days": 1}},
        ]
        rules = [{"ID": str(index), "Status": "Enabled", **rule} for index, rule in enumerate(rules)]
        self._old.put_bucket_lifecycle_configuration(Bucket=self.bucket, LifecycleConfiguration={"Rules": rules})

    def work(self, count: int) -> None:
        for _ in range(count):
            self._step(self._random.choice(KEYS), self._random.random())

    def _step(self, key: str, dice: float) -> None:
        old, random, ids, place = self._old, self._random, self._ids[key], {"Bucket": self.bucket, "Key": key}
        state = random.choice(("draft", "final"))
        more = {"Tagging": f"state={state}", "ContentType": f"text/{state}", "Metadata": {"n": str(dice)}}
        if key.endswith("/"):  # MinIO keeps no versions of these
            self._made(key, old.put_object(**place, Body=b"", ContentType="application/x-directory"))
        elif dice < 0.05:
            bodies = {number: random.randbytes(size) for number, size in random.choice(LAYOUTS).items()}
            self._made(key, put_parts(old, place, bodies, **more))
        elif dice < 0.5 or not ids:
            self._made(key, old.put_object(**place, Body=random.randbytes(random.choice((8, 200_000))), **more))
        elif dice < 0.65:
            self._made(key, old.delete_object(**place))
        elif dice < 0.8 and self._versioning:
            old.delete_object(**place, VersionId=ids.pop(random.choice((-1, random.randrange(len(ids))))))
        else:
            place |= {"VersionId": random.choice(ids)} if self._versioning else {}
            if isinstance(served(old, **place), tuple):
                old.put_object_tagging(**place, Tagging={"TagSet": [{"Key": "state", "Value": state}]})

    def _made(self, key: str, answer: Mapping[str, Any]) -> None:
        made = answer.get("VersionId") or "null"
        self._ids[key] = [*(one for one in self._ids[key] if one != made), made]

    def compare(self, new: Any) -> None:
        """Both servers serve the same, by key and by version, and Ringstead lists just that."""
        listed = {row["Key"] for row in new.list_objects_v2(Bucket=self.bucket).get("Contents", ())}
        page = new.list_object_versions(Bucket=self.bucket)
        rows = [*page.get("Versions", ()), *page.get("DeleteMarkers", ())]
        for key, ids in self._ids.items():
            place = {"Bucket": self.bucket, "Key": key}
            current = served(self._old, **place)
            assert (served(new, **place), key in listed) == (current, current != 404), place
            if self._versioning:
                there = [found for one in ids if (found := served(self._old, **place, VersionId=one)) != 404]
                copies = sorted(row["VersionId"] for row in rows if row["Key"] == key)
                here = [served(new, **place, VersionId=one) for one in copies]
                assert here == there, (place, copies, here, there)
