"""The keys with which nodes encrypt the logins of mirrors."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.files import OsFiles
from moldau.core.config.cluster_config import MIRROR_KEY
from moldau.core.config.node_config import parse_node_config
from moldau.core.protocol.mirrors import MirrorConfig
from moldau.core.server.cluster.join_security import security_to_join
from moldau.core.server.process.multi_broker_config import multi_broker_settings
from moldau.core.services.mirror.login_cipher import LoginCipher

LOGIN = {"security.protocol": "SSL"}
PLAIN = MirrorConfig(servers=("old:9092",), login='{"security.protocol":"SSL"}')
STORED = replace(PLAIN, login="1:FKWRYVzadbJcZ+xh5NLUeCem8b51mizVO1+5t6jsBush8bwnHOLTs9NuvstobVEjZzDZCHgIUg==")
TWO_BROKERS = SimpleNamespace(brokers=dict.fromkeys((1, 2), SimpleNamespace(rack="here")))


def cipher(directory: Path, settings: dict[str, str]) -> LoginCipher:
    configs = parse_node_config({"log.dirs": str(directory), **settings})
    return LoginCipher(SimpleNamespace(configs=configs, files=OsFiles(), random=os.urandom))


@pytest.mark.parametrize("settings", [{MIRROR_KEY: "key"}, {MIRROR_KEY: "new", "delegation.token.secret.key": "key"}])
def test_a_stored_login_opens_only_for_its_address(tmp_path: Path, settings: dict[str, str]) -> None:
    assert cipher(tmp_path, settings).decrypt(STORED) == LOGIN
    with pytest.raises(ConfigError, match="wrong key"):
        cipher(tmp_path, settings).decrypt(replace(STORED, servers=("other:9092",)))


def test_a_cluster_needs_the_setting_on_all_nodes(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=f"Set {MIRROR_KEY}"):
        cipher(tmp_path, {}).encrypt(TWO_BROKERS, PLAIN)
    assert security_to_join({MIRROR_KEY: None}, "CONTROLLER").secrets == [MIRROR_KEY]


def test_the_brokers_of_one_machine_share_a_private_key_file(tmp_path: Path) -> None:
    first, second = multi_broker_settings({"log.dirs": str(tmp_path)}, 2, "q1Sh-9_ISia_zwGINzRvyQ")
    stored = replace(PLAIN, login=cipher(tmp_path, first).encrypt(TWO_BROKERS, PLAIN))
    assert cipher(tmp_path, second).decrypt(stored) == LOGIN
    key = tmp_path / "moldau-mirror-key"
    assert key.stat().st_mode & 0o777 == 0o600
    assert cipher(tmp_path / "joined", {MIRROR_KEY: key.read_text()}).decrypt(stored) == LOGIN


def test_a_login_cannot_name_a_file(tmp_path: Path) -> None:
    config = replace(PLAIN, login='{"security.protocol":"SSL","ssl.ca.location":"ca.pem"}')
    with pytest.raises(ConfigError, match="JSON object with strings for"):
        cipher(tmp_path, {MIRROR_KEY: "key"}).encrypt(TWO_BROKERS, config)
