"""Processes records as columns: decoding, batches, compiled expressions and Numba kernels."""
