"""With JSON logs, `moldau up` keeps the levels and the stack traces of a service's text."""

import json

import pytest

from moldau.cli.platform.json_output import RECORD_LINES_MAX, JsonLines, JsonLogOutput
from moldau.cli.platform.supervisor import OWN_NAME

TRACEBACK = 'Traceback (most recent call last):\n  File "api.py", line 3, in pay\n    pay()\nValueError: no card'
RECORDS = [
    ("INFO", "INFO:     Application startup complete."),
    ("ERROR", f"ERROR:    Exception in ASGI application\n{TRACEBACK}"),
    ("ERROR", f"ERROR:    Exception in ASGI application\n{TRACEBACK}\nFor more information, ask\n\nthe bank"),
    ("ERROR", TRACEBACK),
    ("WARN", f"WARNING:shop:retrying\n{TRACEBACK}"),
    ("ERROR", "[2030-01-01 00:00:00 +0000] [7] [ERROR] Worker failed to boot."),
    ("WARN", "api.py:3: DeprecationWarning: old\n  warnings.warn(text)"),
    ("INFO", "100% of the errors are handled"),
    ("ERROR", "TypeError: x is not a function\n    at pay (/app/api.js:3:9)"),
    ("ERROR", '{"part": 1, "level": "error"}'),
]


def converted(text):
    lines = JsonLines("services.api")
    objects = [item for line in text.split("\n") for item in lines.add([line])]
    return [json.loads(item) for item in objects + lines.flush()]


@pytest.mark.parametrize(("level", "text"), RECORDS)
def test_a_record_is_one_object_with_its_level(level, text):
    _, record, after = converted(f'{{"own": 1}}\n{text}\nINFO:     next')
    assert (record["part"], record["level"], record["message"]) == ("services.api", level, text)
    assert after["level"] == "INFO"


def test_an_endless_trace_is_split():
    text = "Traceback (most recent call last):" + "\n  frame" * RECORD_LINES_MAX
    assert [record["message"].count("\n") + 1 for record in converted(text)] == [RECORD_LINES_MAX, 1]


def test_a_message_of_up_is_one_object(capfd):
    output = JsonLogOutput([OWN_NAME])
    output.write(OWN_NAME, ["error: api.py is invalid", "hint: fix it"])
    output.close()
    record = json.loads(capfd.readouterr().out)
    assert (record["level"], record["message"]) == ("ERROR", "api.py is invalid\nhint: fix it")
