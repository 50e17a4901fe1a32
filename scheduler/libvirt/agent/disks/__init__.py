"""The calls about disks and storage, whatever their kind. `storage/` has the kinds."""
