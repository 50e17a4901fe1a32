"""Runs ceph/s3-tests for `make s3-tests`."""
