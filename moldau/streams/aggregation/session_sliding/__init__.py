"""The operators for sessions and sliding windows, whose bounds depend on the records of each key."""
