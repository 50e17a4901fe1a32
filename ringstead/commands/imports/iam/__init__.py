"""`ringstead import iam`: the users, groups, service accounts and policies of a MinIO."""
