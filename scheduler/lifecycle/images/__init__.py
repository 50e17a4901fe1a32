"""The catalog of images, and their uploads."""
