"""Encrypts the logins of mirrors for the metadata log, with AES-256-GCM.

A login is stored as `1:base64(nonce | ciphertext | tag)`. The associated data is the source's `bootstrap.servers`. The
key is the HMAC-SHA256 of the text "mirror login" under the node's secret.

If no secret is configured, a cluster on a single machine generates one and keeps it in a key file. That file is synced
before the first encrypted login is written to the metadata log. Backups do not include the file.
"""

from __future__ import annotations

import hmac
import os
from base64 import b64decode, b64encode
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING, Any

from moldau.core.base.errors import ConfigError
from moldau.core.base.extras import install_command
from moldau.core.config.cluster_config import MIRROR_KEY, is_multi_node
from moldau.core.log.file_names import MIRROR_KEY_FILE
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.mirrors import MirrorConfig
from moldau.core.services.mirror.msk_login import require_usable
from moldau.security.mirror_login import parse_login

if TYPE_CHECKING:
    from moldau.core.services.environment import ServiceEnvironment

SECRET_BYTES = 32
_FORMAT = "1:"


class LoginCipher:
    """Encrypts and decrypts the logins of mirrors with this node's secrets.

    Its methods raise a ConfigError that tells the operator what to do.
    """

    def __init__(self, env: ServiceEnvironment) -> None:
        self._env = env
        configs = env.configs
        directory = (
            configs.cluster.mirror_key_dir or configs.given.get("metadata.log.dir") or configs.broker.log_dirs[0]
        )
        self._path = os.path.abspath(f"{directory}/{MIRROR_KEY_FILE}")
        self._secrets = [text.encode() for text in (configs.cluster.mirror_secret, configs.tokens.secret) if text]

    def encrypt(self, image: MetadataImage, config: MirrorConfig) -> str:
        """Check the plain login in `config`, and return its stored form."""
        require_usable(parse_login(config.login), is_enabled=self._env.configs.cluster.mirror_uses_aws)
        cipher = _cipher(self._secrets[0] if self._secrets else self._generated_secret(image))
        return _FORMAT + b64encode(cipher.encrypt(",".join(config.servers), config.login.encode())).decode()

    def decrypt(self, config: MirrorConfig) -> dict[str, str]:
        """Decrypt a mirror's stored login, and return its client settings.

        Every known secret is tried, so that existing logins stay readable after another secret is configured.
        """
        secrets = list(self._secrets)
        with suppress(OSError):
            secrets.append(self._env.files.read_file(self._path).strip())
        for cipher in map(_cipher, secrets):
            with suppress(ValueError):
                content = b64decode(config.login.removeprefix(_FORMAT))
                return parse_login(cipher.decrypt(",".join(config.servers), content).decode())
        raise ConfigError(
            f"node {self._env.configs.broker.node_id} has {'the wrong' if secrets else 'no'} key for the mirror's "
            f"login. Set {MIRROR_KEY} on all nodes to the earlier key (a single node keeps it in the file "
            f"{MIRROR_KEY_FILE}), or set a new key and give the login again with --from-config"
        )

    def _generated_secret(self, image: MetadataImage) -> bytes:
        """Return the secret in this node's key file, and create the file if needed.

        Raise ConfigError if the cluster has nodes that do not share this file.
        """
        config = self._env.configs.broker
        files = self._env.files
        # Count the brokers of `serve --brokers` as one, because they share the key file. They are recognized by their
        # shared listener and common rack.
        places = {broker.rack if config.shared_endpoints() else id for id, broker in image.brokers.items()}
        if len(places) > 1 or is_multi_node(config):
            raise ConfigError(
                f"The cluster has no key to encrypt the login. Set {MIRROR_KEY} to the same random text on all nodes "
                "(`openssl rand -hex 32` prints one), and restart them."
            )
        try:
            if not files.exists(self._path):
                files.write_file(self._path, self._env.random(SECRET_BYTES).hex().encode(), 0o600)
            return files.read_file(self._path).strip()
        except OSError as error:
            raise ConfigError(f"Cannot use {self._path}: {error.strerror}. Fix that, or set {MIRROR_KEY}.") from None


def _cipher(secret: bytes) -> Any:
    """Return the `ObjectCipher` for a secret. Raise ConfigError if the optional library is missing."""
    try:
        module = import_module("moldau.security.object_encryption")
    except ImportError:
        raise ConfigError(f"A mirror's login needs cryptography on all nodes: {install_command('security')}") from None
    return module.ObjectCipher(hmac.digest(secret, b"mirror login", "sha256"))
