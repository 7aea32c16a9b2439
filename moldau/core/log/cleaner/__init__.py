"""The log cleaner: compacts topics down to the latest value of each key."""
