"""Runs an asynchronous store in a thread, for `SyncStore`."""
