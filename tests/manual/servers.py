"""The servers that a page can ask for with `<!-- test: needs NAME -->`, each a context manager of that name."""

from contextlib import contextmanager


def broker():
    from moldau.testing.threaded import ThreadedBroker

    return ThreadedBroker(port=9092)


@contextmanager
def postgresql(port=5432):
    from tests.support.apps.postgresql import PostgreSQL

    server = PostgreSQL(settings="wal_level = logical\n", port=port)
    try:
        yield
    finally:
        server.stop()


def tutorial_postgresql():
    """The tutorial's server avoids the port of one that its reader may already have."""
    return postgresql(port=5440)


def secured():
    import os
    from pathlib import Path

    from tests.manual.secured_platform import secured_platform

    os.environ["MOLDAU_COMMAND_CONFIG"] = "operator.properties"  # as commands would find in the folder of `moldau up`
    return secured_platform(Path.cwd(), docs=Path(os.environ["MANUAL_FOLDER"]))


def keycloak():
    """Return a stand-in whose user confirms every code. `make prove` tests the tutorial's realm in a real Keycloak."""
    from tests.support.security.scripted_provider import ScriptedProvider

    provider = ScriptedProvider(port=8180)
    provider.access_claims = {"preferred_username": "alice", "tenant": "red", "groups": ["analysts"]}
    return provider


def opensearch():
    from tests.support.apps.fake_search import FakeSearch

    return FakeSearch(port=9200)


def s3():
    from tests.support.apps.fake_s3 import FakeS3

    return FakeS3(port=9000)


@contextmanager
def mariadb():
    from tests.support.apps.mariadb import MariaDB

    server = MariaDB(port=3306)
    try:
        server.execute("DROP DATABASE shop")  # the page creates it
        yield
    finally:
        server.stop()
