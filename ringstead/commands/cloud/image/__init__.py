"""The commands for images and templates."""
