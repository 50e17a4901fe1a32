"""Swift's versioning: a view of the versions that S3 shows, and the settings of the older modes."""
