"""The store's own small records, which are read, changed and written if unchanged."""
