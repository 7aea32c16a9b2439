"""Entry point of the `moldau` command and of `python -m moldau`."""

from __future__ import annotations

import gc
import signal
import sys


def main() -> None:
    gc.set_threshold(10_000)  # imports create many objects but no garbage, so frequent collections slow down the start
    gc.disable()
    interruptible = signal.getsignal(signal.SIGINT) is signal.default_int_handler
    if interruptible:
        # Ctrl-C during imports should end the process quietly; Python's handler would print a traceback.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    from moldau.cli import main as command

    command.import_subcommand(sys.argv[1:])
    # The collections at exit would take a sixth of a short command's time. Users' code is imported later, so its
    # objects are still collected and its files closed.
    gc.freeze()
    gc.enable()
    if interruptible:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    command.main()


if __name__ == "__main__":
    main()
