"""An ordinary day's load: few records on many partitions, from clients with default settings."""
