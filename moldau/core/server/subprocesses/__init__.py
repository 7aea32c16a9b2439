"""A broker's child processes: log cleaner, record validation and recompression, web console."""
