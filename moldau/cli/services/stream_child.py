"""The entry point of each additional process of `moldau streams run --processes N`.

Its arguments are the program, and the descriptor of the socket to its parent.
"""

from __future__ import annotations

import signal
import sys


def main(program: str, descriptor: str) -> int:
    """Load and run the stream program with the parent's settings, and report any failure to the parent."""
    # Ignore Ctrl-C during startup. The parent handles it and stops this process.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    from moldau.cli.common.errors import describe_error
    from moldau.cli.common.sql_files import is_sql_file
    from moldau.cli.services.streams import load
    from moldau.cli.sql.programs import load_sql
    from moldau.streams.runtime.process import run
    from moldau.streams.runtime.process_pool import ParentLink
    from moldau.worker.failures import fatal_error

    try:
        parent = ParentLink(int(descriptor))
    except EOFError:
        return 0
    try:
        spec = parent.spec
        app = load_sql(program, spec.connection.settings, quiet=True) if is_sql_file(program) else load(program)
        run(app.plan(), app.attach, spec.connection, spec.http, once=spec.once, security=spec.security, parent=parent)
    except Exception as error:  # noqa: BLE001 - the parent reports it
        known = describe_error(error)
        parent.fail(fatal_error(error, "" if known is None else known.message))
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
