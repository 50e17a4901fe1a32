"""What each account has used of the object store: requests, traffic and stored bytes, by the hour."""
