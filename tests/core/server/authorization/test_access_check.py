"""Addresses as entries name them."""

from __future__ import annotations

import pytest

from moldau.core.server.authorization.access_check import java_host


@pytest.mark.parametrize(
    ("host", "named"),
    [
        ("10.0.0.1", "10.0.0.1"),
        ("::1", "0:0:0:0:0:0:0:1"),
        ("fe80::a%eth0", "fe80:0:0:0:0:0:0:a"),
        ("::ffff:10.0.0.1", "10.0.0.1"),
        ("a:b", "a:b"),
    ],
)
def test_hosts_are_written_as_java_does(host: str, named: str) -> None:
    assert java_host(host) == named
