"""Other stream processors as peers of the benchmark: their installation, and the jobs that they run."""
