"""Topics: names, creation, deletion, more partitions and replica placement."""
