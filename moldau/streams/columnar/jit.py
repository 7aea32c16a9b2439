"""The decorator that compiles a kernel with Numba, and what kernels need that Numba lacks."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, TypeVar, cast

from numba import njit, types
from numba.extending import intrinsic

_Function = TypeVar("_Function", bound=Callable[..., Any])


def kernel(function: _Function) -> _Function:
    """The compiled code is cached if a directory is writable. Otherwise each process compiles it again."""
    try:
        return cast("_Function", njit(cache=True, nogil=True)(function))
    except RuntimeError:  # Numba found no cache directory, as in a read-only container
        return cast("_Function", njit(nogil=True)(function))


def _word_at(_typing: Any, data: Any, _at: Any) -> Any:
    """In a kernel: the eight bytes of a contiguous array from a position on, as a little-endian number."""

    def generate(context: Any, builder: Any, _signature: Any, arguments: Any) -> Any:
        start = builder.gep(context.make_array(data)(context, builder, arguments[0]).data, [arguments[1]])
        word = builder.load(builder.bitcast(start, context.get_value_type(types.uint64).as_pointer()), align=1)
        return word if sys.byteorder == "little" else builder.bswap(word)

    return (types.uint64(data, types.int64), generate) if data.layout == "C" else None


word_at: Any = intrinsic(_word_at)
