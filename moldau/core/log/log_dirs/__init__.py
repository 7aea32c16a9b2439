"""Log directories: startup, shutdown, placement, deletion, replica moves and the disk reserve."""
