"""The core of Amazon EC2's API, translated for the cloud service."""
