"""`ringstead import swift`: accounts of a Swift cluster, copied into this one (docs/import-swift.md)."""
