"""Which spellings of a broker's address mean the same server."""

import pytest

from moldau.client.net.addresses import shared_servers

KNOWN = "kafka:9092, localhost:9093,[2001:db8::1]:9092"


@pytest.mark.parametrize(
    "server",
    ["KAFKA:9092", " kafka ", "SASL_SSL://kafka:9092", "9093", "127.0.0.1:9093", "[::1]:9093", "[2001:DB8:0::1]"],
)
def test_another_spelling_is_the_same_server(server):
    assert shared_servers(f"other,{server},", KNOWN) == [server.strip()]


@pytest.mark.parametrize(
    "server",
    [
        "",
        "kafka:9093",
        "kafka.test",
        "localhost",
        "127.0.0.2:9093",
        "kafka:x",
        "other SSL://kafka",
        "SSL://other/://kafka",
    ],
)
def test_any_other_address_is_another_server(server):
    assert not shared_servers(server, KNOWN)
