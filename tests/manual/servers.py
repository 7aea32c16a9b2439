"""The servers that a page can ask for with `<!-- test: needs NAME -->`, each a context manager of that name."""

from contextlib import contextmanager


def broker():
    from moldau.testing.threaded import ThreadedBroker

    return ThreadedBroker(port=9092)


@contextmanager
def postgresql():
    from tests.support.apps.postgresql import PostgreSQL

    server = PostgreSQL(settings="wal_level = logical\n", port=5432)
    try:
        yield
    finally:
        server.stop()
