"""The controller's connections to its pools, and what it derives from their inventories."""
