"""Warns when a program connects to localhost by default although MOLDAU_BOOTSTRAP names another cluster.

The program still uses localhost, because its data may be there.
"""

from __future__ import annotations

import logging
import os

from moldau.client.config import DEFAULT_PORT, split_address
from moldau.client.errors import InvalidAddress

_DEFAULTS = {(host, DEFAULT_PORT) for host in ("localhost", "127.0.0.1", "::1")}

logger = logging.getLogger("moldau.client")


def warn_of_default_address(subject: str) -> None:
    """Log a warning if MOLDAU_BOOTSTRAP names a cluster other than the default address.

    Call this before connecting to the default address. `subject` starts the message, as in "The store bank".
    """
    servers = os.environ.get("MOLDAU_BOOTSTRAP")
    if servers and not any(map(_is_default, servers.split(","))):
        logger.warning(
            "%s has no address, so it connects to localhost:%d, although MOLDAU_BOOTSTRAP is %s. To use that cluster, "
            'pass bootstrap_servers=os.environ["MOLDAU_BOOTSTRAP"]',
            subject,
            DEFAULT_PORT,
            servers,
        )


def _is_default(server: str) -> bool:
    try:
        return split_address(server) in _DEFAULTS
    except InvalidAddress:
        return False
