"""Where source offsets are stored, and how users read and change offsets."""
