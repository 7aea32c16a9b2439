"""The logs of web servers; whole lines are in test_parsers."""

from __future__ import annotations

from datetime import UTC

from moldau.connect.parsing.timestamps import TimestampParser
from moldau.connect.parsing.web_logs import WebLogParser


def test_each_web_parser_rejects_the_log_of_the_other_server() -> None:
    logs = WebLogParser(TimestampParser(UTC, lambda: 0))
    nginx = "2026/11/24 14:49:01 [notice] 1#1: using the epoll event method"
    apache = "[Tue Nov 24 14:49:01 2026] [notice] Apache configured"
    assert logs.nginx(apache) is None
    assert logs.apache(nginx) is None
    for found in (logs.nginx(nginx), logs.apache(apache)):
        assert found is not None
        assert found.severity == "info"
