"""The entry point of each child process of `moldau up`. It runs one *part*, such as the broker or a stream program.

The arguments are the part's name, the descriptor of the control socket, and the descriptors of inherited locks. The
module `messages` describes the protocol on the control socket.
"""

from __future__ import annotations

import gc
import os
import socket
import sys
import sysconfig
import threading
import time

from msgspec.structs import replace

from moldau.cli.common.platform_file import PartKind
from moldau.cli.platform.parts.messages import CheckResult, PartSpec, StartRequest, decode, encode
from moldau.cli.platform.parts.part_commands import prepare
from moldau.core.base.file_descriptors import raise_low_open_files_limit
from moldau.core.base.memory import collect_all_at_exit

_IMPORTS_POLL_S = 1.0
_WITH_USER_CODE = (PartKind.CONNECT, PartKind.STREAMS, PartKind.PROJECTIONS, PartKind.SUBSCRIPTIONS)


def main() -> int:
    """Receive a section of the platform file from `up`, check it, report the result, and run it on request."""
    gc.disable()  # the imports create no garbage, and collecting would cost a tenth of the startup time
    raise_low_open_files_limit()
    descriptors = [int(argument) for argument in sys.argv[2:]]
    for descriptor in descriptors:
        os.set_inheritable(descriptor, False)
    with socket.socket(fileno=descriptors[0]) as control, control.makefile("rb") as requests:
        if not (line := requests.readline()):
            return 0
        spec = decode(line, PartSpec)
        checked, run = prepare(spec)
        gc.freeze()  # Otherwise the next two collections would visit all imported modules.
        gc.enable()
        if spec.kind in _WITH_USER_CODE:
            collect_all_at_exit()
        control.sendall(encode(replace(checked, files=[*checked.files, *_imported_files()])))
        if checked.problems or not (line := requests.readline()):
            return 0
        if spec.watch and spec.kind in _WITH_USER_CODE:
            threading.Thread(target=_report_imports, args=(control, checked), name="imports", daemon=True).start()
        return run(decode(line, StartRequest))


def _imported_files() -> list[str]:
    """Return the files of the imported modules below the current directory. Installed packages are left out."""
    here = os.path.join(os.getcwd(), "")
    installed = [sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")]
    ours = os.path.dirname(sys.modules["moldau"].__file__ or "")
    skipped = tuple(os.path.join(folder, "") for folder in (*installed, ours))
    # Use `vars`, because some lazy modules import a library on any attribute access.
    files = (vars(module).get("__file__") for module in list(sys.modules.values()) if hasattr(module, "__dict__"))
    return sorted(
        file for file in files if isinstance(file, str) and file.startswith(here) and not file.startswith(skipped)
    )


def _report_imports(control: socket.socket, checked: CheckResult) -> None:
    """Keep telling `moldau up` about newly imported files, because a user's function may import a module late."""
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
