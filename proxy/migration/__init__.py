"""Buckets that read through to an old S3 server while they are imported (docs/decisions/imports-go-below.md)."""
