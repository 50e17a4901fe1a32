"""The pages of buckets and objects."""
