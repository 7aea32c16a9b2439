"""Failed logins by address."""

from __future__ import annotations

from moldau.security.sasl import failed_logins
from moldau.security.sasl.failed_logins import MINUTE_MS, FailedLoginLimiter, network


def test_failed_logins_are_limited_per_address_and_minute() -> None:
    logins = FailedLoginLimiter(6)
    for number in range(6):
        assert not logins.too_many("10.0.0.1", number)
        logins.failed("10.0.0.1", number)
    assert logins.too_many("10.0.0.1", 10)
    assert not logins.too_many("10.0.0.2", 10)
    assert not logins.too_many("10.0.0.1", MINUTE_MS // 6 + 10)
    logins.failed("10.0.0.1", MINUTE_MS // 6 + 10)
    assert logins.too_many("10.0.0.1", MINUTE_MS // 6 + 10)


def test_a_limit_of_zero_allows_any_number_of_failures() -> None:
    logins = FailedLoginLimiter(0)
    for _ in range(100):
        logins.failed("10.0.0.1", 0)
    assert not logins.too_many("10.0.0.1", 0)


def test_the_number_of_tracked_addresses_is_bounded() -> None:
    logins = FailedLoginLimiter(1)
    for number in range(failed_logins.ADDRESSES_MAX + 10):
        logins.failed(f"host-{number}", 0)
    assert len(logins._levels) == failed_logins.ADDRESSES_MAX
    assert logins.too_many(f"host-{failed_logins.ADDRESSES_MAX}", 0)


def test_an_ipv6_network_counts_as_one_address() -> None:
    assert network("2001:db8::1") == network("2001:db8::ffff:0:0:2") != network("2001:db8:0:1::1")
    assert network("::ffff:10.0.0.1") == network("10.0.0.1") == "10.0.0.1"
    assert network("somewhere") == "somewhere"
