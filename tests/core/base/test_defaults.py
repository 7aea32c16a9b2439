"""Which set of defaults applies, and which settings it supplies."""

import ast
import re
from pathlib import Path

import pytest

import moldau
from moldau.core.base import defaults
from moldau.core.base.defaults import NewDefault, Part, chosen_set, supplied_settings
from moldau.core.base.errors import ConfigError


@pytest.mark.parametrize(
    ("own", "inherited", "variable", "chosen"),
    [
        (None, "", "", ""),
        (None, "", " 0.7 ", "0.7"),
        ("", "0.6", "0.7", "0.6"),
        ("0.7", "0.6", "0.6", "0.7"),
        ("0.6", "0.7", "0.7", "0.6"),
    ],
)
def test_the_nearest_choice_wins(own, inherited, variable, chosen):
    assert chosen_set(own, inherited, environment={"MOLDAU_DEFAULTS": variable}) == chosen


@pytest.mark.parametrize("name", ["0.8", "0.7.0", "latest"])
def test_an_unknown_set_is_an_error_that_names_its_source(name):
    with pytest.raises(ConfigError, match=rf"^defaults={name}: .* has 0\.6 and 0\.7"):
        chosen_set(name, environment={})
    with pytest.raises(ConfigError, match=f"^MOLDAU_DEFAULTS={name}: "):
        chosen_set(environment={"MOLDAU_DEFAULTS": name})


def test_an_explicit_setting_replaces_its_row():
    assert supplied_settings("0.7", Part.SQL_PORT) == {"dialect": "postgres", "follow-origins": "true"}
    assert supplied_settings("0.7", Part.SQL_PORT, ["dialect"]) == {"follow-origins": "true"}
    assert "moldau.new.topic.min.insync.replicas" not in supplied_settings("0.7", Part.BROKER, ["min.insync.replicas"])


def test_a_set_has_the_rows_of_earlier_sets_but_not_of_later_ones(monkeypatch):
    later = NewDefault("0.8", Part.SQL_PORT, "sandbox", "auto", "required", "", "")
    monkeypatch.setattr(defaults, "SETS", (*defaults.SETS, "0.8"))
    monkeypatch.setattr(defaults, "NEW_DEFAULTS", (*defaults.NEW_DEFAULTS, later))
    supplied = [set(supplied_settings(name, Part.SQL_PORT)) for name in ("", "0.6", "0.7", "0.8")]
    assert supplied == [set(), set(), {"dialect", "follow-origins"}, {"dialect", "follow-origins", "sandbox"}]


def test_no_other_code_names_a_set():
    """Behaviour must depend on an ordinary setting, so that users can override each row."""
    package = Path(moldau.__file__).parent
    literal = re.compile("|".join(rf"[\"']{re.escape(name)}[\"']" for name in defaults.SETS))
    sources = {path: text for path in package.rglob("*.py") if literal.search(text := path.read_text("utf-8"))}
    naming = [
        path.relative_to(package).as_posix()
        for path, text in sources.items()
        if any(isinstance(node, ast.Constant) and node.value in defaults.SETS for node in ast.walk(ast.parse(text)))
    ]
    assert naming == ["core/base/defaults.py"]
