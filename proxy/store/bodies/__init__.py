"""Bodies that are stored as fragments, on their devices: writing, reading, repair, and the proof that one is unused."""
