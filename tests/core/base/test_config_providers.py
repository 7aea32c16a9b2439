"""References in settings: what each of Kafka's providers finds, and what they must not."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.config_providers import ConfigProviders, is_reference
from moldau.core.base.errors import ConfigError

CLASSES = "org.apache.kafka.common.config.provider."


def providers(**parameters: str) -> ConfigProviders:
    """Providers file, dir, env and odd; `parameters` as file_allowed_paths="/x"."""
    texts = {
        "config.providers": "file, dir,env,odd",
        "config.providers.file.class": f"{CLASSES}FileConfigProvider",
        "config.providers.dir.class": f"{CLASSES}DirectoryConfigProvider",
        "config.providers.env.class": f"{CLASSES}EnvVarConfigProvider",
        "config.providers.odd.class": "com.example.Vault",
    }
    for name, value in parameters.items():
        provider, _, key = name.partition("_")
        texts[f"config.providers.{provider}.param.{key.replace('_', '.')}"] = value
    return ConfigProviders(texts, {"PORT": "9092", "HOME": "/root"})


def test_the_allowlist_has_javas_syntax() -> None:
    assert providers(env_allowlist_pattern=r"P\p{Upper}+").expanded("${env:PORT}") == "9092"


def test_file_directory_and_environment_references_are_expanded(tmp_path: Path) -> None:
    (tmp_path / "tls.properties").write_text("# a comment\nkey.password = s3cret\n")
    (tmp_path / "token").write_text("abc")
    (tmp_path / "typed").write_text("abc\r\n")
    expanded = providers().expanded
    assert expanded(f"${{file:{tmp_path}/tls.properties:key.password}}") == "s3cret"
    assert expanded(f"${{dir:{tmp_path}:token}}") == "abc"
    assert expanded(f'password="${{dir:{tmp_path}:typed}}";') == 'password="abc";'
    assert expanded("PLAINTEXT://:${env:PORT},SSL://:1${env:PORT}") == "PLAINTEXT://:9092,SSL://:19092"


def test_text_that_is_not_a_known_reference_is_unchanged() -> None:
    assert providers().expanded("${nobody:x} $${} ${}") == "${nobody:x} $${} ${}"
    assert ConfigProviders({}, {"PORT": "1"}).expanded("${env:PORT}") == "${env:PORT}"
    assert is_reference("a ${env:PORT}")
    assert not is_reference("$1/L,s/^(.*)$/{$1}/")


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("${env:ABSENT}", r"\$\{env:ABSENT\} has no value"),
        ("${env:HOME}", "HOME does not match allowlist.pattern"),
        ("${odd:a:b}", "only Kafka's own .* not com.example.Vault"),
        ("${file:/no/such:key}", "No such file"),
        ("${dir:/allowed/../etc:passwd}", "not within allowed.paths"),
        ("${dir:/etc:passwd}", "not within allowed.paths"),
    ],
)
def test_a_reference_that_cannot_be_followed_is_an_error(text: str, problem: str) -> None:
    with pytest.raises(ConfigError, match=problem):
        providers(dir_allowed_paths="/srv, /allowed", env_allowlist_pattern="[PA].*").expanded(text)


@pytest.mark.parametrize("reference", ["${{dir:{0}:link}}", "${{dir:{0}/folder:secret}}", "${{file:{0}/link:key}}"])
def test_a_symbolic_link_out_of_the_allowed_paths_is_rejected(tmp_path: Path, reference: str) -> None:
    allowed = tmp_path / "allowed"
    allowed.mkdir()
    (tmp_path / "secret").write_text("key=outside")
    (allowed / "link").symlink_to(tmp_path / "secret")
    (allowed / "folder").symlink_to(tmp_path)
    with pytest.raises(ConfigError, match=r"not within allowed\.paths"):
        providers(dir_allowed_paths=str(allowed), file_allowed_paths=str(allowed)).expanded(reference.format(allowed))


def test_symbolic_links_within_the_allowed_paths_are_followed(tmp_path: Path) -> None:
    """Kubernetes mounts a secret as links into a hidden folder, often below /var/run, which is a link itself."""
    (tmp_path / "run" / "..data").mkdir(parents=True)
    (tmp_path / "run" / "..data" / "password").write_text("inside")
    (tmp_path / "run" / "password").symlink_to("..data/password")
    mount = tmp_path / "var-run"
    mount.symlink_to("run")
    assert providers(dir_allowed_paths=str(mount)).expanded(f"${{dir:{mount}:password}}") == "inside"
