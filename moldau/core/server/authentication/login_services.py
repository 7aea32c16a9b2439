"""Authentication state shared by all connections: failed-login counts, OAuth validators and delegation tokens.

Threads are started only for the features that are enabled.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING

from moldau.core.base.clock import Clock
from moldau.core.base.executors import Executor
from moldau.core.config.cluster_config import controller_listener
from moldau.core.config.node_config import NodeConfig
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security import scram
from moldau.core.metadata.topics.topic_creation import RandomBytes
from moldau.core.server.authentication.delegation_tokens import DelegationTokenManager
from moldau.core.server.authentication.inter_node_login import node_principals, scram_logins
from moldau.security.sasl.failed_logins import FailedLoginLimiter

if TYPE_CHECKING:
    from moldau.core.server.authentication.oauth_validator import OAuthTokenValidator

log = logging.getLogger("moldau.server")


class LoginServices:
    """The authentication state that all connections of a node share.

    `make_worker` creates a named thread. The constructor raises ConfigError if a required package is not installed.
    """

    def __init__(
        self,
        configs: NodeConfig,
        controller: QuorumController,
        clock: Clock,
        random: RandomBytes,
        make_worker: Callable[[str], Executor],
    ) -> None:
        """Set up the SCRAM, delegation token and OAuth state that all connections of this node share."""
        self.failed = FailedLoginLimiter(configs.security.failures_per_ip_max)
        own_principals = node_principals(configs.given, configs.broker, configs.cluster)
        # The users whose passwords are in this node's settings. A broker does not open the controllers' listener, so
        # its own login there is added.
        self._configured_users = {user for sasl in configs.sasl.values() for user in sasl.plain_users}
        self._configured_users |= {principal.removeprefix("User:") for principal in own_principals.values()}
        self._controller = controller
        own_logins = scram_logins(configs.given, configs.broker, configs.cluster)
        self.node_logins = own_logins  # this node's SCRAM logins to other nodes, by the listener's name
        self._controller_login = own_logins.get(controller_listener(configs.broker))
        if own_logins:
            controller.own_logins = set(own_logins.values())
            controller.on_image.append(self._report_lockout)
        # The metadata that was on disk at startup, which may be partly uncommitted. Logins use it until the committed
        # metadata has caught up.
        self.stored: MetadataImage | None = None
        self.initial: MetadataImage | None = None  # the bootstrap records, if the disk had no metadata at the start
        self.tokens: DelegationTokenManager | None = None
        self.bearers: dict[str, OAuthTokenValidator] = {}  # by the listener's name
        if configs.tokens.secret:
            self.tokens = DelegationTokenManager(configs.tokens, controller, clock, random, make_worker("delegation"))
        oauth_settings = {name: sasl.bearer for name, sasl in configs.sasl.items() if sasl.bearer is not None}
        if oauth_settings:
            from moldau.core.server.authentication.oauth_validator import (
                OAuthTokenValidator,  # imported late, so that a node without OAuth starts faster
            )

            workers = (make_worker("signatures"), make_worker("signature-keys"))
            self.bearers = {
                name: OAuthTokenValidator(bearer, clock, workers) for name, bearer in oauth_settings.items()
            }
        self.tick(clock.monotonic_ms())

    @cached_property
    def initial_users(self) -> MetadataImage | None:
        """The metadata with the users from `storage format`, which controllers need to start a new cluster.

        The value is None if this node's own login does not match those users. In that case the cluster is not new: this
        node has lost its metadata, and the users from `storage format` are outdated.
        """
        login = self._controller_login
        return self.initial if self.initial is not None and login is not None and login.works(self.initial) else None

    def has_password(self, image: MetadataImage, user: str) -> bool:
        """Return whether a user has SCRAM credentials, or a PLAIN password on any listener of this node."""
        return user in self._configured_users or scram.exists(image, user)

    def _report_lockout(self, image: MetadataImage, before: MetadataImage) -> None:
        """Log an error if a metadata change invalidated the SCRAM password that this node logs in with.

        Each node checks this itself, because the active controller knows only its own login.
        """
        if (
            image.kept is before.kept
            or len(image.brokers) < 2
            or not 0 <= self._controller.broker_epoch <= before.offset
        ):
            return
        for login in self._controller.own_logins:
            stored = scram.find(image, login.name, login.mechanism)
            if stored != scram.find(before, login.name, login.mechanism) and not login.matches(stored):
                log.error(
                    "this node can no longer log in to other nodes as %s: restore that user's password, or restart "
                    "the node with valid credentials",
                    login.name,
                )

    def tick(self, now_ms: int) -> None:
        """Refresh signing keys and remove expired delegation tokens. Call periodically."""
        for bearer in self.bearers.values():
            bearer.tick(now_ms)
        if self.tokens is not None:
            self.tokens.tick(now_ms)
