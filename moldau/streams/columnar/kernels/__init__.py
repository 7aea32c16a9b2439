"""The Numba kernels. Numba is optional, so callers load them with `kernel_loading`."""
