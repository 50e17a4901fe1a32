"""The audit log, and what S3, Swift and IAM write into it."""
