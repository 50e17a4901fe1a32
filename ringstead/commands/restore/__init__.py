"""`ringstead finish-restore`: the end of a whole cluster's restore, and what was lost."""
