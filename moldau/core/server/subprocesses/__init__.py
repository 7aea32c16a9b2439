"""A broker's child processes: log cleaner, recompression, tiered storage, balancer plans and console."""
