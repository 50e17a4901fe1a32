"""What is special about MinIO as the old server."""
