"""Records as columns: decoding, batches, compiled expressions and numba kernels."""
