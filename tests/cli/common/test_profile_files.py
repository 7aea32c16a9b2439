"""Profiles as files: what they may hold, which of them holds where."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.cli.common import profile_files
from moldau.cli.common.profile_files import Profile, Profiles
from moldau.core.base.errors import ConfigError
from tests.support.text_encodings import saved


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "home"))
    return tmp_path


def test_profiles_round_trip_through_a_private_file(home: Path) -> None:
    prod = Profile("a:1,b:1", "/x.properties", {"sasl.password": 'p"\\'})
    held = Profiles("prod", {"prod": prod, "dev": Profile("c:1")})
    path = profile_files.user_file()
    profile_files.write(path, held)
    assert profile_files.read(path) == held
    assert path.stat().st_mode & 0o077 == 0, "it may hold passwords"


texts = st.text(st.characters(exclude_categories=("Cs",)), max_size=20)


@pytest.mark.slow
@given(name=texts, bootstrap=texts, settings=st.dictionaries(texts, texts, max_size=3))
def test_any_text_in_a_profile_is_read_back_unchanged(
    name: str, bootstrap: str, settings: dict[str, str], tmp_path_factory: pytest.TempPathFactory
) -> None:
    held = Profiles(name, {name: Profile(bootstrap, "", settings)})
    path = tmp_path_factory.getbasetemp() / "profiles" / "config.toml"
    profile_files.write(path, held)
    assert profile_files.read(path) == held


def test_a_profile_file_is_read_in_any_encoding(home: Path) -> None:
    project = home / ".moldau.toml"
    for form, content in saved('current = "é"\n[profile."é"]\nbootstrap = "a:1"\n').items():
        project.write_bytes(content)
        assert profile_files.read(project) == Profiles("é", {"é": Profile("a:1")}), form


def test_the_project_wins_and_is_looked_for_up_to_the_git_root(home: Path) -> None:
    profile_files.write(
        profile_files.user_file(), Profiles("prod", {"prod": Profile("user:1"), "other": Profile("other:1")})
    )
    project = home / "project"
    inner = project / "a" / "b"
    inner.mkdir(parents=True)
    (project / ".git").mkdir()
    (home / ".moldau.toml").write_text('current = "outside"')
    assert profile_files.project_file(inner) is None
    assert profile_files.active_profile(inner, None) == Profile("user:1")
    (project / ".moldau.toml").write_text('[profile.prod]\nbootstrap = "project:1"\nsettings.x = true\n')
    assert profile_files.project_file(inner) == project / ".moldau.toml"
    assert profile_files.active_profile(inner, None) == Profile("project:1", "", {"x": "true"})
    assert profile_files.active_profile(inner, "other") == Profile("other:1")
    with pytest.raises(ConfigError, match="available profiles: other, prod"):
        profile_files.active_profile(inner, "none")


def test_the_profile_is_empty_without_any_configuration(home: Path) -> None:
    assert profile_files.active_profile(home, None) == Profile()


@pytest.mark.parametrize(
    "text",
    ["current = 5", "x = 1", "[profile]\na = 1", "[profile.a]\nport = 1", "[profile.a]\nbootstrap = 1", "[", "\xff"],
)
def test_an_invalid_profile_file_is_rejected_by_name(home: Path, text: str) -> None:
    path = home / "config.toml"
    path.write_text(text, encoding="latin-1")
    with pytest.raises(ConfigError, match=r"config\.toml"):
        profile_files.read(path)
