"""An argument of 0.1.0's StoreGraves."""

from old_imports.members import accept_old_keyword
from ringstead.services.daemons.store_daemons import StoreDeletedAccounts

accept_old_keyword(StoreDeletedAccounts, "reap", "grave", "deleted")
