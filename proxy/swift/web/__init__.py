"""What browsers and caches need of the Swift dialect: static pages, form uploads, host names, quoted ETags."""
