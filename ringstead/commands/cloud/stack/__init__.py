"""`ringstead stack`."""
