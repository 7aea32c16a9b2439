"""`python -m tests.manual.run PAGE [-v] [--pictures]`: runs the samples of one page.

The page gets an empty home folder and a network namespace of its own. Its samples therefore use the default ports as
they stand, and cannot reach a broker or database on the developer's machine.
"""

import argparse
import gc
import os
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from moldau.core.base.memory import GC_THRESHOLDS
from tools.manual.pages import DOCS, ROOT


def isolated(*command):
    """The command in a new network namespace. A mount namespace would keep the disks of other tests in use."""
    user = [] if os.geteuid() == 0 else ["--user", "--map-current-user", "--keep-caps"]
    script = 'PATH=$PATH:/usr/sbin ip link set lo up && exec "$@"'
    return ["unshare", *user, "--net", "sh", "-c", script, "-", *command]


def run_isolated(page, *flags, docs=DOCS, **popen_arguments):
    """Run a page in a new process. `docs` is the folder of the manual that the page belongs to."""
    with tempfile.TemporaryDirectory(prefix="moldau-manual-", ignore_cleanup_errors=True) as folder:
        home = Path(folder) / "home"
        home.mkdir()
        environment = {
            "HOME": str(home),
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "LANG": "C.UTF-8",
            "TZ": "UTC",
            "POLARS_MAX_THREADS": "1",
            "OPENBLAS_NUM_THREADS": "1",
            "MANUAL_FOLDER": str(docs),
        } | {name: os.environ[name] for name in ("SAMPLE_TIMEOUT", "REQUIRE_PEERS") if name in os.environ}
        command = isolated(sys.executable, "-m", "tests.manual.run", str(page), "--inside", *flags)
        with subprocess.Popen(command, cwd=ROOT, env=environment, **popen_arguments) as process:
            try:
                output, _ = process.communicate()
            finally:
                process.terminate()  # not SIGKILL: it has to stop its commands and servers
        return subprocess.CompletedProcess(command, process.returncode, output)


def follow(page, *, verbose, pictures):
    from tests.manual.reader import Reader
    from tests.manual.shell import Shell

    signal.signal(signal.SIGINT, signal.default_int_handler)  # children would inherit that it is ignored
    gc.set_threshold(*GC_THRESHOLDS)  # most objects come from imports, which leave no garbage
    os.chdir(Path.home())
    sys.path.insert(0, "")
    with ExitStack() as resources:
        shell = Shell(Path.home().parent, verbose=verbose)
        resources.callback(shell.close)
        Reader(shell, resources, pictures=pictures).follow(page)
    gc.freeze()  # saves the collections at exit
    times = os.times()
    print(f"{page.name} passed in {sum(times[:4]):.0f} CPU seconds")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("page", type=Path)
    parser.add_argument("-v", "--verbose", action="store_true", help="print the output of each command")
    parser.add_argument("--pictures", action="store_true", help="take the page's pictures of the console again")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if arguments.inside:
        follow(arguments.page, verbose=arguments.verbose, pictures=arguments.pictures)
    else:
        flags = [word for word in sys.argv[1:] if word.startswith("-")]
        sys.exit(run_isolated(arguments.page.resolve(), *flags).returncode)
