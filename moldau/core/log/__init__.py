"""The storage layer: partition logs and their segments, the write path, recovery, retention and compaction."""
