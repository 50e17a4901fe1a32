"""`ringstead import swift`: accounts of a Swift cluster, copied into this one (docs/how-to/import-swift.md)."""
