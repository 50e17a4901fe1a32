"""Image files: recognised by their content, checked, and converted to what pools import."""
