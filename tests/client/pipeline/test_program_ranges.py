"""Which advertised addresses a range of programs admits."""

from types import SimpleNamespace

import pytest

from moldau.client.pipeline.program_ranges import ProgramRange, advertised_programs
from moldau.core.base.errors import ConfigError

RANGES = [ProgramRange.parse(text) for text in ("https://*.red.test:8084", "http://pool.test:10-19", "http://[::1]:7")]


def found(*client_ids, known=()):
    group = SimpleNamespace(members=[SimpleNamespace(client_id=client_id) for client_id in client_ids])
    return advertised_programs({"sales": group}, RANGES, known)


@pytest.mark.parametrize(
    ("advertised", "url"),
    [
        ("https://a.b.red.test:8084", "https://a.b.red.test:8084"),
        ("http://A.red.test:8084", "https://a.red.test:8084"),
        ("pool.test:10", "http://pool.test:10"),
        ("pool.test:19", "http://pool.test:19"),
        ("[::1]:7", "http://[::1]:7"),
    ],
)
def test_an_address_in_a_range_gets_the_ranges_scheme(advertised, url):
    assert found(f"moldau@{advertised}", f"other@{advertised}") == [("sales", url)]
    assert found(f"moldau@{advertised}", known=[url]) == []


@pytest.mark.parametrize(
    "advertised",
    [
        "",
        "pool.test:20",
        "a.pool.test:10",
        "red.test:8084",
        "infrared.test:8084",
        "a.red.test:8085",
        "a.red.test.blue.test:8084",
        "blue.test/a.red.test:8084",
        "blue.test#.red.test:8084",
        "a.red.test:8084@blue.test:8084",
        "a.red.test:8084/path",
    ],
)
def test_any_other_address_is_ignored(advertised):
    assert found(f"moldau@{advertised}") == []


@pytest.mark.parametrize(
    "text",
    [
        "h:1",
        "http://h",
        "http://*:1",
        "http://a.*.b:1",
        "http://h:0",
        "http://h:2-1",
        "http://h:1-1001",
        "http://h:65536",
    ],
)
def test_an_invalid_range_is_rejected(text):
    with pytest.raises(ConfigError, match=r"(?i)port"):
        ProgramRange.parse(text)


@pytest.mark.parametrize(
    ("other", "overlaps"),
    [
        ("http://a.red.test:19-30", True),
        ("https://*.a.red.test:10", True),
        ("https://*.red.test:15", True),
        ("https://*.test:1-10", True),
        ("https://*.red.test:20", False),
        ("https://red.test:10", False),
        ("https://*.infrared.test:10", False),
    ],
)
def test_ranges_overlap_if_they_share_a_host_and_a_port(other, overlaps):
    first, second = ProgramRange.parse("https://*.red.test:10-19"), ProgramRange.parse(other)
    assert first.overlaps(second) == second.overlaps(first) == overlaps
    assert str(second) == other
