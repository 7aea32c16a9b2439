"""The operators for windows that depend on the records of a key: sessions and sliding windows."""
