"""`ringstead node`: clusters of several machines."""
