"""What requests are answered with, where a record is not enough. These modules may be slow to import."""
