"""Shell completion of commands, options and the names of things."""
