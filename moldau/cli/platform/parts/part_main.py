"""The entry point of a part's process. Its arguments are NAME and the descriptors CONTROL and LOCKS. See `messages`."""

from __future__ import annotations

import gc
import os
import socket
import sys
import sysconfig
import threading
import time

from msgspec.structs import replace

from moldau.cli.platform.parts.messages import CheckResult, PartKind, PartSpec, StartRequest, decode, encode
from moldau.cli.platform.parts.part_commands import prepare
from moldau.core.base.file_descriptors import raise_low_open_files_limit

_IMPORTS_POLL_S = 1.0
_WITH_USER_CODE = (PartKind.CONNECT, PartKind.STREAMS, PartKind.PROJECTIONS, PartKind.SUBSCRIPTIONS)


def main() -> int:
    gc.disable()  # the imports create no garbage, and collecting would cost a tenth of the startup time
    raise_low_open_files_limit()
    descriptors = [int(each) for each in sys.argv[2:]]
    for each in descriptors:
        os.set_inheritable(each, False)
    with socket.socket(fileno=descriptors[0]) as control, control.makefile("rb") as requests:
        if not (line := requests.readline()):
            return 0
        spec = decode(line, PartSpec)
        checked, run = prepare(spec)
        gc.enable()
        control.sendall(encode(replace(checked, files=[*checked.files, *_imported_files()])))
        if checked.problems or not (line := requests.readline()):
            return 0
        if spec.watch and spec.kind in _WITH_USER_CODE:
            threading.Thread(target=_report_imports, args=(control, checked), name="imports", daemon=True).start()
        return run(decode(line, StartRequest))


def _imported_files() -> list[str]:
    """The files of the user's modules: those below the current directory, outside of any environment."""
    here = os.path.join(os.getcwd(), "")
    installed = [sysconfig.get_path(each) for each in ("stdlib", "purelib", "platlib")]
    ours = os.path.dirname(sys.modules["moldau"].__file__ or "")
    skipped = tuple(os.path.join(each, "") for each in (*installed, ours))
    # `vars`, because some lazy modules import a library on any attribute access.
    files = (vars(module).get("__file__") for module in list(sys.modules.values()) if hasattr(module, "__dict__"))
    return sorted(
        each for each in files if isinstance(each, str) and each.startswith(here) and not each.startswith(skipped)
    )


def _report_imports(control: socket.socket, checked: CheckResult) -> None:
    """Report modules that the user's functions import while they run."""
    count = len(sys.modules)
    while True:
        time.sleep(_IMPORTS_POLL_S)
        if len(sys.modules) != count:
            count = len(sys.modules)
            try:
                control.sendall(encode(replace(checked, files=[*checked.files, *_imported_files()])))
            except OSError:
                return


if __name__ == "__main__":
    sys.exit(main())
