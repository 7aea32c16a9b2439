"""Compiling kernels."""

from moldau.streams.columnar.kernels.jit import kernel


def test_a_kernel_compiles_where_numba_cannot_cache_it() -> None:
    # Numba finds no cache directory for a function without a file, as for one on a read-only file system.
    names: dict[str, object] = {}
    exec(compile("def double(x): return 2 * x", "<no file>", "exec"), names)
    compiled = kernel(names["double"])
    assert compiled(21) == 42
    assert compiled.signatures
