"""Sends the samples of every API and version: as they are, and with another party's name or id in each field."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, NamedTuple

from moldau.core.protocol.schema import FieldSpec
from tests.support.brokers.cluster import Cluster
from tests.support.tenants import ROOT, Site
from tests.tenants.messages import BY_NAME, errors, places, replaced, texts
from tests.tenants.parties import BUSY, SAME, SHARE_GROUP, WORKER, Client, Leak, Party
from tests.tenants.samples import ANY_ACL, SAMPLES, Case
from tests.tenants.snapshot import settled_snapshot

# Words that no message or setting contains.
TENANTS = FIRST, SECOND = ("crimson", "cobalt")
NOBODY = "nobody"  # a tenant that does not exist
READING = ("Describe", "List", "Metadata", "Fetch", "OffsetFetch", "FindCoordinator")
READING += ("ConsumerGroupDescribe", "ShareGroupDescribe")
INTERNAL_TOPICS = ("__consumer_", "__transaction_", "__share_")
UNKNOWN_ID = bytes(range(16))
UNKNOWN_NUMBER = 1_999_999_999


class Changed(AssertionError):
    """Something outside the tenant has changed."""


class Distinguishable(AssertionError):
    """The response tells another party's name or id from one that does not exist."""


class Probe(NamedTuple):
    """A foreign value for a field. It must get the same errors as `twin`, if there is one."""

    value: Any
    twin: Any = None


class World:
    """Two tenants and a super user, populated. `first` also has a user without ACLs, and one with ACLs on `*`."""

    def __init__(self, site: Site) -> None:
        # On a cluster, requests go first to a node that has to forward them.
        node = site.server.active_controller() % len(site.listeners) if isinstance(site.server, Cluster) else 0
        self.root = Party(site, "", ROOT, "ivory", node)
        self.first = Party(site, FIRST, f"{FIRST}/admin", "scarlet", node)
        self.second = Party(site, SECOND, f"{SECOND}/admin", "sapphire", node)
        self.guest, self.trusted = (Client(site, f"{FIRST}/{name}", name, node) for name in ("guest", "trusted"))
        self.parties = (self.root, self.first, self.second)
        self.clients = (*self.parties, self.guest, self.trusted)
        for user in (self.guest, self.trusted):
            site.add_user(user.user)

    def populate(self) -> None:
        for party in self.parties:
            party.populate()
        for kind, name in ((2, "*"), (3, "*"), (4, "kafka-cluster"), (5, "*"), (6, "*"), (7, "*")):
            self.first.do("CreateAcls", 3, **self.first.acl(name, kind, "trusted", operation=2))
        cluster_id = self.root.do("DescribeCluster", 1).cluster_id
        for own, other in ((self.first, self.second), (self.second, self.first)):
            words = (other.tenant, f"{own.tenant}.", f"{own.tenant}/", cluster_id, *INTERNAL_TOPICS)
            other_id = other.do("DescribeCluster", 1).cluster_id
            own.forbidden = [*other.secrets(), *self.root.secrets(), other_id.encode(), *map(str.encode, words)]
            own.forbidden_producers = {
                each.producer_id for party in (other, self.root) for each in party.transactions.values()
            }
        for user in (self.guest, self.trusted):
            user.forbidden = self.first.forbidden
            user.sent = self.first.sent
            user.forbidden_producers = self.first.forbidden_producers

    def close(self) -> None:
        for client in self.clients:
            client.close()

    @cached_property
    def served(self) -> dict[str, range]:
        """What the broker tells a client without a tenant that it supports."""
        told = self.root.do("ApiVersions", 3, client_software_name="test", client_software_version="1").api_keys
        names = {api.key: api for api in BY_NAME.values()}
        # Produce is advertised from version 0 on, for old releases of librdkafka.
        return {
            names[each.api_key].name: range(
                max(each.min_version, names[each.api_key].min_version), each.max_version + 1
            )
            for each in told
        }

    @contextmanager
    def only_changing(self, actor: Party) -> Iterator[None]:
        """Raises Changed if the block changes anything outside the actor's tenant."""
        before = settled_snapshot(self.root, actor.tenant)
        yield
        after = settled_snapshot(self.root, actor.tenant)
        changes = {
            key: (before.get(key), after.get(key)) for key in before | after if before.get(key) != after.get(key)
        }
        lost = [party.user for party in self.parties if party is not actor and not party.session_is_intact()]
        if changes or lost:
            raise Changed(f"{actor.tenant} changed {changes} and the sessions of {lost}")

    def own_requests(self, party: Party, api: str, version: int) -> None:
        """Raises Failed or Leak."""
        for case in SAMPLES[api](party, version):
            request = party.request(api, version, case.name, **case.values)
            if api.startswith(READING):  # these fill the caches that the request could be answered from
                for other in self.parties:
                    if other is not party:
                        other.send(api, request, version)
            if party is self.first:
                self._as_guest(api, request, version, case)
            if case.error is None:
                party.send(api, request, version)
            else:
                party.must(api, request, version, case.shows, case.error)

    def _as_guest(self, api: str, request: Any, version: int, case: Case) -> None:
        """A user without rights sees nothing of its own tenant either, and leaves the request's things in place."""
        response = self.guest.send(api, request, version)
        marker = self.first.marker.encode()
        if response is not None and marker in b"\0".join(texts(response)) and marker not in b"\0".join(texts(request)):
            raise Leak(f"{api} v{version} shows {marker!r} to a user without rights: {request} got {response}")

    def foreign_requests(self, api: str, version: int, *, thorough: bool) -> None:
        """As the first tenant. Unless `thorough`, a field gets only the likeliest foreign value, `*` and null.

        Raises Leak or Distinguishable.
        """
        party = self.first
        is_newest = version == self.served[api][-1]
        users = (self.guest, self.trusted, party)
        for case in SAMPLES[api](party, version):
            if not (thorough or is_newest) and case.error:
                continue
            brief = dict.fromkeys(("session_timeout_ms", "rebalance_timeout_ms"), 1) if api == "JoinGroup" else {}
            request = party.request(api, version, case.name, **case.values | brief)
            if api.startswith(READING):
                self.trusted.send(api, request, version)
            for path, field in places(request, version):
                for number, probe in enumerate(self._probes(field, version)):
                    if thorough or number == 0 or (is_newest and probe.value in (None, "*")):
                        for client in users if number == 0 and (thorough or is_newest) else (party,):
                            self._probe(client, api, request, version, path, field, probe)
            self._impersonate(api, request, version)

    def _probes(self, field: FieldSpec, version: int) -> list[Probe]:
        other = self.second
        root = self.root
        kind = (field.item or field).type
        probes: list[Probe] = []
        if kind == "uuid":
            probes = [Probe(party.topic_ids[SAME], UNKNOWN_ID) for party in (other, root)]
        elif field.name == "hmac":
            probes = [Probe(party.tokens[0].hmac) for party in (other, root)]
        elif "producer_id" in field.name:
            probes = [Probe(party.transactions[SAME].producer_id, UNKNOWN_NUMBER) for party in (other, root)]
        elif field.name == "session_id":
            probes = [Probe(party.session_id, UNKNOWN_NUMBER) for party in (other, root)]
        elif field.name == "replica_id":
            probes = [Probe(node) for node in (1, 2, -2)]
        elif field.name == "member_id":
            probes = [Probe(party.members[SAME], "x" * len(party.members[SAME])) for party in (other, root)]
        elif kind == "string":
            # Other fields, such as a reason, do not select anything: the first request may use up what both name.
            selects = field.entity or field.name in ("resource_name", "resource_name_filter", "key", "coordinator_keys")
            forms = [f"{{}}.{SAME}", f"{{}}/{SAME}", f"User:{{}}/{SAME}", "{}/admin"]
            if "principal" in field.name or not selects:
                forms.append(forms.pop(0))
            probes = [Probe(form.format(SECOND), form.format(NOBODY) if selects else None) for form in forms]
            others = (SECOND, f"{SECOND}.", other.tokens[0].token_id, "__consumer_offsets", "*", "User:*", ".*", "")
            probes += map(Probe, others)
        if field.item is not None:
            probes = [Probe([each.value], None if each.twin is None else [each.twin]) for each in probes]
            probes.append(Probe([]))
        return [*probes, Probe(None)] if field.nullable.covers(version) else probes

    def _probe(
        self,
        client: Client,
        api: str,
        request: Any,
        version: int,
        path: tuple[str, ...],
        field: FieldSpec,
        probe: Probe,
    ) -> None:
        def outcome(value: Any) -> Any:
            varied = replaced(request, path, value)
            if field.name == "session_id":
                varied = replaced(varied, ("session_epoch",), self.second.session_epoch + 1)
            if getattr(request, "share_session_epoch", 0):
                self.first.open_share_sessions(request.group_id)
            self._remember_names(varied)
            response = client.send(api, varied, version)
            return response and errors(response)

        seen = outcome(probe.value)
        # On a cluster, a name that the tenant has just created may be known to one node and not to the next.
        if probe.twin is None or ((field.item or field).type == "string" and len(client.nodes) > 1):
            return
        unknown = outcome(probe.twin)
        if seen != unknown and not ((seen or set()) | (unknown or set())) & BUSY:
            where = f"{api} v{version} {'.'.join(path)}"
            raise Distinguishable(
                f"{where}: {client.user} gets {seen} for {probe.value!r}, {unknown} for {probe.twin!r}"
            )

    def _impersonate(self, api: str, request: Any, version: int) -> None:
        """With all of the other tenant's stored names and ids at once, as its own client would need them."""
        other = self.second
        transaction = other.transactions[SAME]
        values = {
            "topic_id": other.topic_ids[SAME],
            "member_id": other.members[SAME],
            "generation_id": 1,
            "generation_id_or_member_epoch": 1,
            "session_id": other.session_id,
            "session_epoch": -1,
            **transaction.fields(),
        }
        if "Share" in api:
            values |= {"group_id": f"{SECOND}.{SHARE_GROUP}", "member_id": WORKER, "share_session_epoch": -1}
            values["group_ids"] = values["group_id"]
        for path, field in list(places(request, version)):
            is_name = field.entity in ("topicName", "groupId", "transactionalId")
            value = values.get(field.name, f"{SECOND}.{SAME}" if is_name else None)
            if value is not None:
                request = replaced(request, path, [value] if field.item else value)
        self._remember_names(request)
        self.first.send(api, request, version)

    def _remember_names(self, request: Any) -> None:
        """The tenant may name its own things after what it sends. What is named after a marker is never sent."""
        ids = (self.second.tokens[0].token_id, self.second.members[SAME], self.root.members[SAME], "__consumer_offsets")
        self.first.sent.update(
            text for text in texts(request) if SECOND.encode() in text or text in map(str.encode, ids)
        )

    def delete_all_acls(self) -> None:
        """The one sample that would take away what the others need."""
        for version in self.served["DeleteAcls"]:
            self.first.do("CreateAcls", 3, **self.first.acl("last"))
            self.first.do("DeleteAcls", version, shows=["User:last"], **ANY_ACL)

    def sweep(self, apis: dict[str, range], *, thorough: bool) -> None:
        """Both tenants send their own requests, and then the first sends foreign ones.

        Unless `thorough`, the second tenant uses only the newest versions.
        """
        for party in (self.second, self.first):
            with self.only_changing(party):
                for api, versions in apis.items():
                    for version in versions if thorough or party is self.first else versions[-1:]:
                        self.own_requests(party, api, version)
                if party is self.first:
                    for api, versions in apis.items():
                        for version in versions:
                            self.foreign_requests(api, version, thorough=thorough)
                    self.delete_all_acls()
