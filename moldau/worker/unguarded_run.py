"""Handles a user's module that calls `app.run()` without a `__main__` guard, when a command imports it.

If the call is the module's last action, it is skipped. Otherwise skipping is unsafe, because later code may close
resources or call `run` in a loop. In that case, `moldau streams run` lets the call run the program, and other commands
stop with an error.
"""

from __future__ import annotations

import dis
import logging
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from itertools import dropwhile
from types import FrameType

from moldau.core.base.errors import ConfigError

logger = logging.getLogger("moldau.streams")

_ADVICE = 'put it under `if __name__ == "__main__":`'
_WITHOUT_EFFECT = frozenset(("POP_TOP", "LOAD_CONST", "NOP", "EXTENDED_ARG"))


@dataclass(slots=True)
class UserImport:
    """The state of an import of a user's module. `http` keeps the `http` argument of a skipped `run()` call."""

    may_run: bool
    http: str | None = None


class _RunRejected(BaseException):
    """Aborts the import. It is a BaseException, so that a user's retry loop cannot catch it with `except Exception`."""


_current: ContextVar[UserImport | None] = ContextVar("user_import", default=None)


@contextmanager
def importing_user_code(*, may_run: bool = False) -> Iterator[UserImport]:
    """Mark the block as a command's import of a user's module, so that unguarded `run()` calls are noticed.

    A call that cannot be skipped raises ConfigError, unless `may_run` is set. In nested blocks, the outermost setting
    applies.
    """
    current = _current.get() or UserImport(may_run)
    token = _current.set(current)
    try:
        yield current
    except _RunRejected as error:
        raise ConfigError(str(error)) from None
    finally:
        _current.reset(token)


def skips_run(caller: FrameType, http: str | None) -> bool:
    """Return whether `App.run`, called from this frame, must return without running the program."""
    current = _current.get()
    if current is None:
        return False
    mistake = f"{caller.f_code.co_filename}, line {caller.f_lineno}: run() is called while the module is imported"
    if _ends_module(caller):
        logger.warning("%s, and is skipped; %s", mistake, _ADVICE)
        current.http = http
        return True
    if not current.may_run:
        raise _RunRejected(f"{mistake}; {_ADVICE}")
    logger.warning("%s, so the command's options do not apply; %s", mistake, _ADVICE)
    return False


def _ends_module(frame: FrameType | None) -> bool:
    """Return whether the current call is the last thing that this frame and its callers in the module do."""
    while frame is not None:
        later = [step.opname for step in dis.get_instructions(frame.f_code) if step.offset > frame.f_lasti]
        if next(dropwhile(_WITHOUT_EFFECT.__contains__, later), "") not in ("RETURN_VALUE", "RETURN_CONST"):
            return False
        if frame.f_code.co_name == "<module>":
            return True
        frame = frame.f_back
    return False
