"""The pause of a stream program with large state while processes join, stop and are killed."""
