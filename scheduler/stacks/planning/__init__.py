"""What applying a template would do, and whether the cloud would allow it. Changes nothing."""
