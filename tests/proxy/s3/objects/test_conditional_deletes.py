"""Conditional deletions in a bucket with versions."""

from tests.proxy.s3.client import S3World


async def test_a_condition_fails_at_a_delete_marker(world: S3World) -> None:
    """It adds no second marker. A key without any version still counts as deleted."""
    enabled = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    await world.main("PUT", "/bucket", enabled, query="versioning")
    etag = (await world.main("PUT", "/bucket/a")).headers["etag"]
    assert (await world.main("DELETE", "/bucket/a", headers={"if-match": etag})).status == 204
    for headers in ({"if-match": etag}, {"if-match": "*"}, {"x-amz-if-match-size": "0"}):
        answers = [await world.main("DELETE", path, headers=headers) for path in ("/bucket/a", "/bucket/never")]
        assert [answer.status for answer in answers] == [412, 204]
    assert (await world.main("GET", "/bucket", query="versions")).body.count(b"<DeleteMarker>") == 1
