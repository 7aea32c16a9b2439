"""How a stream program chooses its set of defaults, and the time of its dead letters."""

import pytest

from moldau import ConfigError
from moldau.streams import App, TestDriver

NOW_MS = 1_800_000_000_000
OLD_MS = 1_000_000


def dead_letter(app):
    app.stream("orders", dead_letters="rejected").to("copies")
    driver = TestDriver(app, now_ms=NOW_MS)
    driver.send("orders", b"not JSON", at=OLD_MS)
    (letter,) = driver.read("rejected")
    return letter.timestamp, dict(letter.headers).get("__streams.errors.timestamp")


@pytest.mark.parametrize(
    ("arguments", "variable", "is_new"),
    [
        ({}, "", False),
        ({}, "0.7", True),
        ({"defaults": "0.7"}, "0.6", True),
        ({"defaults": "0.6"}, "0.7", False),
        ({"settings": {"defaults": "0.7"}}, "", True),
        ({"defaults": "0.7", "settings": {"moldau.dead.letters.timestamp": "record"}}, "", False),
    ],
)
def test_with_the_new_defaults_an_old_record_gets_a_fresh_dead_letter(monkeypatch, arguments, variable, is_new):
    monkeypatch.setenv("MOLDAU_DEFAULTS", variable)
    assert dead_letter(App("shop", **arguments)) == ((NOW_MS, str(OLD_MS)) if is_new else (OLD_MS, None))


def test_an_unknown_set_is_rejected():
    with pytest.raises(ConfigError, match=r"defaults=0\.9"):
        App("shop", defaults="0.9")
