"""The status line: when it comes and what it counts."""

from __future__ import annotations

import logging

import pytest

from moldau.core.server.monitoring.status_log import BrokerStatus, StatusLog


def lines(caplog: pytest.LogCaptureFixture) -> list[str]:
    found = [record.getMessage() for record in caplog.records]
    caplog.clear()
    return found


def test_one_line_per_interval_reports_the_new_records(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "moldau.server")
    status = BrokerStatus(2, 5, 100)
    log = StatusLog(10_000, lambda: status)
    log.tick(1_000)
    log.tick(10_999)
    assert lines(caplog) == []
    status = BrokerStatus(3, 5, 142)
    log.tick(11_000)
    assert lines(caplog) == ["3 connections, 5 partitions, 42 records in the last 10 s"]
    log.tick(20_999)
    assert lines(caplog) == []
    status = BrokerStatus(3, 4, 141)  # a write failed
    log.tick(21_500)
    assert lines(caplog) == ["3 connections, 4 partitions, 0 records in the last 10 s"]


def test_an_interval_of_zero_is_silence(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "moldau.server")
    log = StatusLog(0, lambda: BrokerStatus(0, 0, 0))
    log.tick(0)
    log.tick(10**9)
    assert lines(caplog) == []
