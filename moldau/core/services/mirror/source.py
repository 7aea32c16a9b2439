"""Sends a node's requests to the cluster that a mirror copies."""

from __future__ import annotations

import errno
import hashlib
import os
from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from typing import TYPE_CHECKING, Any

from moldau.core.base.errors import ConfigError, ErrorCode
from moldau.core.base.ids import UUID_SIZE
from moldau.core.base.pending import Pending
from moldau.core.config.cluster_config import parse_address
from moldau.core.net.foreign_cluster import ForeignCluster
from moldau.core.net.network_client import NodeLogin
from moldau.core.net.node_client import NodeAddress, RequestFailure, RequestOutcome
from moldau.core.protocol.api_keys import APIS
from moldau.core.protocol.messages.fetch import FetchRequest
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import MirrorConfig
from moldau.core.protocol.schema import schema_of
from moldau.core.services.mirror.login_cipher import LoginCipher
from moldau.core.services.mirror.msk_login import msk_token, require_usable
from moldau.core.services.mirror.sync_job import Steps, SyncFailed
from moldau.security.mirror_login import AWS_MSK_IAM, EXTENSIONS
from moldau.security.redaction import Redactor, secrets_in
from moldau.security.sasl.sasl_client import OAUTHBEARER
from moldau.security.tls.client_settings import load_context

if TYPE_CHECKING:
    from moldau.core.services.environment import ServiceEnvironment

CONSUMER = -1  # the replica id and broker epoch in a consumer's requests
FETCH_VERSION_MIN = 11
CAUSE_MAX = 500  # the source chooses the text of a failed login, so its length is limited
_ERROR_NAMES = {code.value: code.name for code in ErrorCode}


def error_name(code: int) -> str:
    """Return the name of an error code. A newer source may use codes that this release does not know."""
    return _ERROR_NAMES.get(code, f"error {code}")


def code_of_failure(failure: RequestFailure, otherwise: ProblemCode = ProblemCode.OTHER) -> ProblemCode:
    """Return the code for a request that got no response. It is `otherwise`, unless the login was rejected."""
    return ProblemCode.LOGIN_REJECTED if failure is RequestFailure.LOGIN else otherwise


class MirrorSource:
    """Holds a mirror's current settings and its connections, and knows the addresses of the source's brokers."""

    def __init__(self, env: ServiceEnvironment, name: str, config: MirrorConfig, own_cluster_id: str) -> None:
        self.name = name
        self.config = config
        self.brokers: dict[int, NodeAddress] = {}
        self._own_cluster_id = own_cluster_id
        self._timeout_ms = env.configs.replication.socket_timeout_ms
        self._label = f"mirror {name}"  # appears in the log in place of a listener name
        self._turn = 0  # selects the broker for requests that any broker can answer
        self._unreachable: set[NodeAddress] = set()  # the addresses whose last request has failed
        self._login_problem = ""  # while this is set, nothing is sent
        try:
            login = LoginCipher(env).decrypt(config) if config.login else {}
            require_usable(login, is_enabled=env.configs.cluster.mirror_uses_aws)
        except ConfigError as error:
            login, self._login_problem = {}, str(error)
        self._redactor = Redactor(secrets_in(login))
        self._cluster = ForeignCluster(config.response_bytes_max)
        self.links = env.connect(f"moldau-mirror-{name}", _node_login(login, self._cluster))

    def explain(self, address: NodeAddress | None, failure: RequestFailure) -> str:
        """Return why a request to one of the source's brokers has failed, for the mirror's status."""
        if failure is RequestFailure.UNSUPPORTED:
            return "the source does not support this request"
        if address is None or failure not in (RequestFailure.LOGIN, RequestFailure.LOST):
            return str(failure.value)
        cause = self._redactor.without_known(self._cluster.failures.get(address, ""))[:CAUSE_MAX]
        if failure is RequestFailure.LOGIN:
            return f"{cause}; give a corrected login with --from-config"
        if cause in ("", os.strerror(errno.ECONNRESET)):
            return "connection lost; if this persists, check security.protocol and the certificates in --from-config"
        return cause

    def send(self, broker: int, request: Any, then: Callable[[RequestOutcome], None], purpose: str = "") -> None:
        """Send a request to one of the source's brokers. If its address is unknown, `then` is called at once."""
        if broker in self.brokers:
            self._send_to(self.brokers[broker], request, then, purpose)
        else:
            then(RequestFailure.LOST)

    def _send_to(
        self, address: NodeAddress, request: Any, then: Callable[[RequestOutcome], None], purpose: str
    ) -> None:
        """Send a request, and note whether its address is reachable."""

        def responded(outcome: RequestOutcome) -> None:
            self._unreachable.discard(address)
            if isinstance(outcome, RequestFailure) and outcome is not RequestFailure.UNSUPPORTED:
                self._unreachable.add(address)
            then(outcome)

        self.links.send(address, request, responded, self._timeout_ms, purpose)

    def addresses(self) -> list[NodeAddress]:
        """Return the source's addresses. Those whose last request has failed are left out, if others remain."""
        bootstrap = [NodeAddress(*parse_address("bootstrap.servers", to), self._label) for to in self.config.servers]
        known = list(dict.fromkeys([*bootstrap, *self.brokers.values()]))
        return [address for address in known if address not in self._unreachable] or known

    def ask(self, broker: int, request: Any, purpose: str = "") -> Pending[RequestOutcome]:
        """Send a request to one of the source's brokers. The result is the response or a RequestFailure."""
        outcome: Pending[RequestOutcome] = Pending()
        self.send(broker, request, outcome.complete, purpose)
        return outcome

    def ask_broker(self, broker: int, request: Any, purpose: str = "") -> Steps[Any]:
        """Return the response of one broker. Raise SyncFailed if it does not respond."""
        response = yield self.ask(broker, request, purpose)
        if isinstance(response, RequestFailure):
            cause = self.explain(self.brokers.get(broker), response)
            raise SyncFailed(
                f"cannot fetch from the source's broker {broker}: {cause}",
                code_of_failure(response, ProblemCode.FETCH_FAILED),
            )
        return response

    def version(self, request: type, broker: int | None = None) -> int:
        """Return the highest version of a request that a broker offers, or -1. None is the broker of `ask_any`.

        A broker that was never connected is assumed to be like another one. If it is not, the next attempt is right.
        """
        key = schema_of(request).key
        known = self._cluster.versions
        if not known:
            return APIS[key].max_version
        address = self._any_address() if broker is None else self.brokers.get(broker)
        ranges = known[address] if address is not None and address in known else next(iter(known.values()))
        return ranges.get(key, (0, -1))[1]

    def _any_address(self) -> NodeAddress:
        addresses = self.addresses()
        return addresses[self._turn % len(addresses)]

    def ask_any(self, request: Any) -> Steps[Any]:
        """Return the response of any broker. Raise SyncFailed if it does not respond; the next call tries another."""
        if self._login_problem:
            raise SyncFailed(self._login_problem)
        turn = self._turn
        outcome = Pending[RequestOutcome]()
        address = self._any_address()
        self._send_to(address, request, outcome.complete, "")
        response = yield outcome
        if response is RequestFailure.UNSUPPORTED:
            name = APIS[schema_of(type(request)).key].name
            raise SyncFailed(
                f"the source does not support {name} in a version that a mirror can use", ProblemCode.UNSUPPORTED_API
            )
        if isinstance(response, RequestFailure):
            self._turn = turn + 1
            cause = self.explain(address, response)
            code = code_of_failure(response, ProblemCode.SOURCE_UNREACHABLE)
            raise SyncFailed(f"cannot reach the source {','.join(self.config.servers)}: {cause}", code)
        return response

    def try_another_broker(self) -> None:
        """Ask another broker next time, because the current one may have stale metadata."""
        self._turn += 1

    def metadata(self, topics: Iterable[str] | None) -> Steps[MetadataResponse]:
        """Return the source's metadata for these topics, or for all if None. Raise SyncFailed for a wrong cluster."""
        wanted = None if topics is None else [MetadataRequestTopic(name=name) for name in topics]
        response: MetadataResponse = yield from self.ask_any(MetadataRequest(wanted, allow_auto_topic_creation=False))
        if self.version(FetchRequest) < FETCH_VERSION_MIN:
            self.try_another_broker()
            raise SyncFailed(
                f"the source lacks Fetch version {FETCH_VERSION_MIN}; upgrade it, or use MirrorMaker",
                ProblemCode.UNSUPPORTED_API,
            )
        cluster_id = response.cluster_id or ""
        expected = self.config.cluster_id
        if cluster_id == self._own_cluster_id:
            raise SyncFailed("the source has this cluster's own id: a mirror needs a separately created cluster")
        if expected and cluster_id != expected:
            self.try_another_broker()
            raise SyncFailed(f"the source's address now leads to cluster {cluster_id}, and no longer to {expected}")
        self.brokers = {node.node_id: NodeAddress(node.host, node.port, self._label) for node in response.brokers}
        for id, address in self.brokers.items():
            if address in self._unreachable:  # find out in the background whether the broker is back
                self.ask(id, MetadataRequest([], allow_auto_topic_creation=False))
        for topic in response.topics:
            topic.partitions.sort(key=lambda partition: partition.partition_index)
            if not any(topic.topic_id):  # some managed services have no topic ids
                topic.topic_id = hashlib.sha256(f"{cluster_id}/{topic.name}".encode()).digest()[:UUID_SIZE]
        return response


def _node_login(login: Mapping[str, str], cluster: ForeignCluster) -> NodeLogin:
    """Convert a mirror's login to the settings of its connections."""

    def token() -> str:
        from moldau.core.net.access_token import access_token  # imported late, because it loads the HTTP client

        return access_token(login).text

    mechanism = login.get("sasl.mechanism", "")
    tokens: dict[str, Callable[[], str]] = {OAUTHBEARER: token, AWS_MSK_IAM: partial(msk_token, login)}
    return NodeLogin(
        tls=cache(partial(load_context, login)) if login.get("security.protocol", "").endswith("SSL") else None,
        mechanism=OAUTHBEARER if mechanism in tokens else mechanism,
        user=login.get("sasl.username", ""),
        password=login.get("sasl.password", ""),
        extensions=tuple(pair.strip() for pair in login.get(EXTENSIONS, "").split(",") if pair),
        token=tokens.get(mechanism),
        foreign=cluster,
    )
