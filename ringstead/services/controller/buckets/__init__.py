"""The buckets and keys of stacks, in the object store (`scheduler.requests.buckets`)."""
