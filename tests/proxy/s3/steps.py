"""Requests that many tests make on their way."""


async def unpaced(_=1):
    """A daemon's pace that never waits."""


async def keep_versions(client):
    """Turn versioning on for `bucket`."""
    document = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    assert (await client("PUT", "/bucket", document, query="versioning")).status == 200


async def begin_upload(client, path, body):
    """Upload one part; gives a function that completes the upload."""
    upload = f"uploadId={(await client('POST', path, query='uploads')).text('UploadId')}"
    etag = (await client("PUT", path, body, query=f"partNumber=1&{upload}")).headers["etag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>".encode()
    return lambda: client("POST", path, document, query=upload)


async def contents(client, bucket):
    """Every object of a bucket, by key."""
    keys = (await client("GET", f"/{bucket}")).texts("Contents/Key")
    return {key: (await client("GET", f"/{bucket}/{key}")).body for key in keys}
