"""Tools that work on log directories from outside the broker: format, dump, verify, repair, back up and restore."""
