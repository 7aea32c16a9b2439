"""One SQL port for all drivers. Each test runs in both dialects."""

import psycopg
import pytest

from tests.support.apps.postgresql import PostgreSQL
from tests.support.postgres_port import postgres_port
from tests.support.shop_views import shop_cluster

PRODUCTS = [
    {"id": 1, "name": "desk_lamp", "slots": 2, "details": {"color": "red", "size": {"cm": 30}}},
    {"id": 2, "name": "deskalamp", "slots": 3, "details": {"color": "blue", "size": {"cm": 9}}},
]


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    with shop_cluster(tmp_path_factory.mktemp("state")) as topics:
        topics.new(PRODUCTS, name="products")
        yield topics


@pytest.fixture(scope="module", params=["duckdb", "postgres"])
def dialect(request):
    return request.param


@pytest.fixture(scope="module")
def url(shop, dialect):
    with postgres_port(shop.bootstrap, dialect=dialect) as url:
        yield url


@pytest.fixture
def client(url):
    with psycopg.connect(url, autocommit=True, cursor_factory=psycopg.RawCursor) as client:
        yield client


@pytest.fixture(scope="module")
def real_postgresql():
    server = PostgreSQL()
    yield server
    server.stop()


@pytest.fixture
def local(real_postgresql):
    """A connection to an empty database of a real PostgreSQL."""
    with psycopg.connect(real_postgresql.emptied(), autocommit=True, cursor_factory=psycopg.RawCursor) as connection:
        yield connection
