"""The entry point of a query process. Its arguments are the handler's name, the parent's id and the Access as JSON."""

import json
import os
import pkgutil
import signal
import sys

from moldau.core.base.memory import share_heap_between_threads
from moldau.core.base.orphans import signal_when_orphaned
from moldau.sql.service.sandbox import Access, confine
from moldau.sql.startup import import_quickly

if __name__ == "__main__" and signal_when_orphaned(int(sys.argv[2]), signal.SIGKILL):
    if access := json.loads(sys.argv[3]):
        confine(Access(*access), os.environ["TMPDIR"])
    # Each long scan fetches on a new thread. glibc would give those threads different heaps in turn, and each of these
    # heaps would keep the memory that its scan has freed.
    share_heap_between_threads()
    import_quickly()  # must run before anything else imports pyarrow

    from moldau.sql.service.child import serve

    serve(pkgutil.resolve_name(sys.argv[1]))
