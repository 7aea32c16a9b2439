"""`make run`: `moldau up` on the log pipeline example, for a limited time if there is no terminal to stop it from.

run.py SECONDS [FLAG...]    SECONDS: empty for the default, 0 for no limit. The flags are those of `moldau up`.
"""

from __future__ import annotations

import os
import select
import signal
import sys
from contextlib import ExitStack

from moldau.cli.common.notify_socket import VARIABLE, NotifyListener

PLATFORM = "examples/log_pipeline/platform.toml"
WITHOUT_TERMINAL_S = 60
START_MAX_S = 600

_cleanup = ExitStack()  # keeps the listener's folder until the child closes it


def main(given: str, *flags: str) -> None:
    if given and not given.isdecimal():
        sys.exit(f"FOR={given} is not a number of seconds")
    seconds = int(given or (0 if sys.stdout.isatty() or "--once" in flags else WITHOUT_TERMINAL_S))
    command = [os.path.join(os.path.dirname(sys.executable), "moldau"), "up", PLATFORM, *flags]
    if seconds:
        print(f"This stops {seconds} s after all parts have started. `make run FOR=0` keeps running.", flush=True)
        stop_after(seconds)
    if "--once" not in flags:
        print("To read the logs, open the console's address below, and click the topic log-events.", flush=True)
    os.execv(command[0], command)


def stop_after(seconds: int) -> None:
    """Have a child send SIGTERM to this process that long after it has reported readiness, unless it ends sooner."""
    ended, alive = os.pipe()
    os.set_inheritable(alive, True)
    parent = os.getpid()
    listener = _cleanup.enter_context(NotifyListener())
    os.environ[VARIABLE] = listener.address
    if os.fork() == 0:
        os.close(alive)
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        with _cleanup:
            while select.select([ended, listener], [], [], START_MAX_S)[0] == [listener]:
                if "READY" in listener.receive(0):
                    break
        if not select.select([ended], [], [], seconds)[0] and os.getppid() == parent:
            os.kill(parent, signal.SIGTERM)
        os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
