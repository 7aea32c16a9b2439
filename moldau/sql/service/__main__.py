"""The entry point of a query process. Its arguments are the handler's name, the parent's id and the Access as JSON."""

import json
import os
import pkgutil
import signal
import sys

from moldau.core.base.orphans import signal_when_orphaned
from moldau.sql.service.sandbox import Access, confine
from moldau.sql.startup import import_quickly

if __name__ == "__main__" and signal_when_orphaned(int(sys.argv[2]), signal.SIGKILL):
    if access := json.loads(sys.argv[3]):
        confine(Access(*access), os.environ["TMPDIR"])
    import_quickly()  # must run before anything else imports pyarrow

    from moldau.sql.service.child import serve

    serve(pkgutil.resolve_name(sys.argv[1]))
