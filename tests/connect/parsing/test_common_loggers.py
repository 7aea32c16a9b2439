"""The default formats of widely used loggers: their errors have a severity."""

from __future__ import annotations

import pytest

from tests.support.line_parsers import AT, NOW, parser_of, value_of_line

AUTO = {"parser": "auto"}
ERRORS = {
    "Laravel": "[2026-11-24 14:49:01] production.ERROR: no stock",
    "Monolog as JSON": '{"message":"no stock","level":400,"level_name":"ERROR"}',
    "Python with a number": '{"message":"no stock","level":40,"levelname":"ERROR"}',
    "PHP-FPM": "[24-Nov-2026 14:49:01] ERROR: no stock",
    "Celery": "[2026-11-24 14:49:01,250: ERROR/ForkPoolWorker-1] no stock",
    "Airflow": "[2026-11-24T14:49:01.250+0000] {taskinstance.py:17} ERROR - no stock",
    "Flask": "[2026-11-24 14:49:01,250] ERROR in app: no stock",
    "Gunicorn": "[2026-11-24 14:49:01 +0000] [7] [ERROR] no stock",
    "Uvicorn": "ERROR:    no stock",
    "Loguru": "2026-11-24 14:49:01.250 | ERROR    | shop:sell:7 - no stock",
    "Loguru as JSON": '{"text":"no stock","record":{"level":{"name":"ERROR","no":40}}}',
    "structlog": "2026-11-24 14:49:01 [error    ] no stock",
    "Envoy": "[2026-11-24 14:49:01.250][17][error][config] no stock",
    "spdlog": "[2026-11-24 14:49:01.250] [shop] [error] no stock",
    "Elasticsearch": "[2026-11-24T14:49:01,250][ERROR][o.e.b.Bootstrap] [node-1] no stock",
    "hclog": "2026-11-24T14:49:01.250Z [ERROR] core: no stock",
    "hclog as JSON": '{"@level":"error","@message":"no stock"}',
    "zap": "2026-11-24T14:49:01.250Z\tERROR\tshop/sell.go:7\tno stock",
    "zerolog": "2:49PM ERR no stock",
    "logrus": "ERRO[0007] no stock",
    "log15": 't=2026-11-24T14:49:01+0000 lvl=eror msg="no stock"',
    "slog": "2026/11/24 14:49:01 ERROR no stock",
    "Telegraf": "2026-11-24T14:49:01Z E! [outputs.file] no stock",
    "ASP.NET": "fail: Shop.Orders[13]",
    "ASP.NET with a time": "14:49:01 fail: Shop.Orders[13] no stock",
    "Serilog": "[14:49:01 ERR] no stock",
    "NLog": "2026-11-24 14:49:01.2500|ERROR|Shop.Orders|no stock",
    "Ruby": "E, [2026-11-24T14:49:01.250000 #7] ERROR -- : no stock",
    "Sidekiq": "2026-11-24T14:49:01.250Z pid=7 tid=1a class=Sell jid=2b ERROR: no stock",
    "Elixir": "14:49:01.250 [error] no stock",
    "RabbitMQ": "2026-11-24 14:49:01.250000+00:00 [error] <0.7.0> no stock",
    "env_logger": "[2026-11-24T14:49:01Z ERROR shop] no stock",
    "NestJS": "[Nest] 7  - 11/24/2026, 2:49:01 PM   ERROR [Orders] no stock",
    "winston": "error: no stock",
    "npm": "npm ERR! no stock",
    "java.util.logging": "SEVERE: no stock",
    "MySQL": "2026-11-24T14:49:01.250000Z 0 [ERROR] [MY-010119] [Server] no stock",
    "ClickHouse": "2026.11.24 14:49:01.250000 [ 7 ] {} <Error> Application: no stock",
    "Fluent Bit": "[2026/11/24 14:49:01] [error] [output:es:es.0] no stock",
    "OpenTelemetry": '{"body":"no stock","severity_text":"ERROR"}',
}
CRITICAL = {
    "Symfony": "[2026-11-24T14:49:01.250000+00:00] request.CRITICAL: no stock [] []",
    "PHP": "[24-Nov-2026 14:49:01 Europe/Prague] PHP Fatal error:  no stock in /srv/a.php on line 3",
    "PHP's syntax error": "PHP Parse error:  no stock in /srv/a.php on line 3",
    "Serilog's fatal": "2026-11-24 14:49:01.250 +00:00 [FTL] no stock",
    "logrus's fatal": "FATA[0007] no stock",
    "ASP.NET's critical": "crit: Shop.Orders[13]",
}


@pytest.mark.parametrize("logger", ERRORS | CRITICAL)
def test_an_error_has_its_severity(logger: str) -> None:
    value = parser_of(AUTO).value((ERRORS | CRITICAL)[logger], {}, NOW)
    assert value["severity"] == ("error" if logger in ERRORS else "critical")


@pytest.mark.parametrize(
    "line",
    [
        "fail: try again",
        "the loss is INF now",
        "GET /api/error/7",
        "/var/log/ERROR/a.txt was removed",
        "imported logging.ERROR today",
        "2026-11-24 14:49:01 we saw PHP Fatal error: once",
    ],
)
def test_words_that_resemble_a_level_give_no_severity(line: str) -> None:
    assert parser_of(AUTO).value(line, {}, NOW)["severity"] == "plain"


def test_the_time_of_php_is_read() -> None:
    value = value_of_line(AUTO, "[24-Nov-2026 15:49:01 Europe/Prague] PHP Warning:  slow")
    assert value == {"timestamp": AT, "severity": "warning", "message": "PHP Warning:  slow"}


@pytest.mark.parametrize(
    ("line", "severity"),
    [
        ('{"status":"WARN","level":"error","msg":"x"}', "warning"),
        ('{"status":"E","msg":"x"}', "error"),
        ('{"status":"open","level":"error","msg":"ERROR: x"}', "plain"),
    ],
)
def test_a_setting_names_the_level_field(line: str, severity: str) -> None:
    assert value_of_line({"parser": "json", "parser.level.field": "status"}, line)["severity"] == severity


def test_both_lines_of_the_default_logger_of_java_are_read() -> None:
    value = value_of_line(AUTO, "Nov 24, 2026 2:49:01 PM a.Cart <init> \nWARNING: slow\n\tvery")
    assert value == {
        "timestamp": AT,
        "severity": "warning",
        "message": "slow\n\tvery",
        "logger": "a.Cart",
        "function": "<init>",
    }


@pytest.mark.parametrize("event", ["slow", "a" * 30, "an event of many more than thirty characters"])
def test_the_pairs_of_the_console_of_structlog_are_fields(event: str) -> None:
    message = f"[warning  ] {event:30} n=3 user='ann lee'"
    value = value_of_line(AUTO, f"2026-11-24 14:49:01 {message}")
    assert value == {"timestamp": AT, "severity": "warning", "message": message, "n": "3", "user": "ann lee"}


@pytest.mark.parametrize(
    "prefix", [" [7] ", " [7] ann@shop ", " [7]: user=ann,db=shop ", ":10.0.0.1(4000):ann@shop:[7]:"]
)
@pytest.mark.parametrize(
    ("text", "duration_ms", "statement"),
    [
        ("LOG:  duration: 13.304 ms  statement: select 1\n\tfrom t", 13.304, "select 1\n\tfrom t"),
        ("LOG:  duration: 0.000 ms  execute <unnamed>: select $1", 0.0, "select $1"),
        ("LOG:  duration: 0.115 ms", 0.115, None),
        ("LOG:  statement: \n\tselect 2", None, "\n\tselect 2"),
        ("STATEMENT:  select 'LOG:  a'", None, "select 'LOG:  a'"),
        ("ERROR:  bad input: LOG:  statement: a", None, None),
    ],
)
def test_durations_and_statements_of_postgresql_are_fields(
    prefix: str, text: str, duration_ms: float | None, statement: str | None
) -> None:
    value = value_of_line(AUTO, f"2026-11-24 14:49:01 UTC{prefix}{text}")
    assert (value.get("duration_ms"), value.get("statement")) == (duration_ms, statement)
    assert value["message"].endswith(text)


def test_the_json_log_of_postgresql_has_the_same_fields() -> None:
    value = value_of_line(AUTO, '{"error_severity":"LOG","message":"duration: 1.500 ms  statement: select 1"}')
    assert (value["duration_ms"], value["statement"]) == (1.5, "select 1")
