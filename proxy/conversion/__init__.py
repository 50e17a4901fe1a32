"""Converts objects in the background: those that wait in the queue, and whole buckets."""
