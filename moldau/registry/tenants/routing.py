"""Imports can give the same id to different schemas of two tenants, so the record's topic decides what an id means.

The registry responds with the schema of the topic's owner, or with 404. GUIDs, and ids of one million or more, are also
found in the other topics that the user may read, so that records can be copied to a dead letter queue.

| Client | Names the topic by |
|---|---|
| Moldau's programs, which cache schemas by topic and id | the parameter `topic` |
| Confluent's deserializers, with subjects named after topics | the parameter `subject` |
| any other | a registry URL that ends in `/topics/NAME` |

- A request without a topic fails with HTTP 409 (error code 40990) if the id has different schemas among the topics that
  the user may read.
- A client that caches schemas by id alone needs one instance for its own topics, and one for each shared topic. Give
  each instance its own URL.
- A record can outlast its share. So for a topic that does not exist, an imported id gets 404 if another tenant uses it
  for another schema. A writer avoids this with `topic=NAME*`.
- The registry needs `describe` on the tenants' topics to tell whether a topic exists, and to find a copy's origin by
  topic id. Without that right it relies on the origin's name.
- When a share's name moves to another topic, a running reader drops its schemas and reads the new topic from the start.
  If it finds the topic missing in between, it may stop instead.

Implementation:
Chooses the schemas that a request is answered from. Handlers get one tenant's state, and cannot reach another.

a tenant's caller        its own schemas, or those of a topic that is shared with it
any other caller         the schemas outside tenants, or those of a tenant's topic under its full name
/tenants/NAME/...        that tenant's schemas, for a caller without a tenant and with rights on the full names
/topics/NAME/...         as without this prefix, but every id is one in the records of that topic
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, islice
from urllib.parse import urlsplit

from moldau.core.base.errors import some_of
from moldau.core.base.ids import uuid_from_text
from moldau.registry import subjects
from moldau.registry.errors import AMBIGUOUS_ID, RegistryError
from moldau.registry.rest.request_context import RegistryRequest
from moldau.registry.rest.schema_ids import parse_guid, versions_in_path
from moldau.registry.store.state import RegistryState, SchemaVersion
from moldau.registry.store.tenant_records import IDS_FROM, TenantKey
from moldau.registry.store.topic import RegistryView
from moldau.registry.tenants.decisions import tenant_view
from moldau.registry.tenants.directory import TenantDirectory
from moldau.registry.tenants.shared_topics import SchemaContent, content_of, shared_state, topic_named_by
from moldau.security.acl import AclOperation
from moldau.security.tenants.tenant import NAME_SEPARATOR, Tenant, tenant_name_problem
from moldau.serialization.wire_format import ORIGINS_MAX, TO_WRITE, TOPIC_ID_SEPARATOR, TOPIC_SEPARATOR

ID_DIGITS_MAX = 10
FORBIDDEN, NOT_FOUND = 403, 404
_NAME_THE_TOPIC = "Add /topics/TOPIC to the registry's URL, or use a login that may read only one"
_NO_SCHEMAS = RegistryState.of([])


def key_of(tenant: Tenant) -> TenantKey:
    return TenantKey(tenant.name, tenant.id)


def require_operator(asked: RegistryRequest) -> None:
    if asked.caller.tenant_id:
        raise RegistryError(40301, "The paths /tenants/... are for users without a tenant; leave out that prefix")


def routed(directory: TenantDirectory, asked: RegistryRequest) -> RegistryRequest:
    """`asked` has the view of the whole topic. Raises RegistryError."""
    if "tenant" in asked.request.path:
        return _for_operator(directory, asked)
    if asked.caller.tenant_id:
        tenant = directory.with_id(asked.caller.tenant_id)
        own = asked._replace(view=tenant_view(asked.view, key_of(tenant)), tenant=key_of(tenant))
        may_be_foreign = tenant.shares or "id" in asked.request.path  # a record outlasts its share
        return _Reader(directory, asked.view, own, tenant).choose() if may_be_foreign else own
    return _Reader(directory, asked.view, asked, None).choose() if asked.state.tenants else asked


def _for_operator(directory: TenantDirectory, asked: RegistryRequest) -> RegistryRequest:
    require_operator(asked)
    asked.caller.require_cluster(AclOperation.DESCRIBE_CONFIGS, "access to a tenant's schemas needs")
    name = asked.request.path["tenant"]
    tenant = None if tenant_name_problem(name) else directory.named(name)
    if tenant is None:
        raise RegistryError(404, f"Tenant {name[:100]} does not exist")
    caller = asked.caller.with_topics(lambda subject: tenant.stored_name(subjects.parse(subject).topic))
    return asked._replace(view=tenant_view(asked.view, key_of(tenant)), tenant=key_of(tenant), caller=caller)


@dataclass
class _Reader:
    """A caller who may read topics of tenants other than its own. `tenant` is None for a caller without one."""

    directory: TenantDirectory
    whole: RegistryView
    own: RegistryRequest
    tenant: Tenant | None

    def choose(self) -> RegistryRequest:
        own = self.own
        path = own.request.path
        subject = own.qualified(path.get("subject") or own.text("subject") or "")
        if "id" in path or "guid" in path:
            topics = own.text("topic") or topic_named_by(subject) or path.get("topic", "")
            if topics.endswith(TO_WRITE):
                return self._by_id(topics.removesuffix(TO_WRITE))
            topic, *origins = topics.split(TOPIC_SEPARATOR)
            return self._of_copy(topic, origins[:ORIGINS_MAX]) if origins else self._of_unmarked(topic)
        named = None if own.state.versions(subject, deleted=True) else self._shared(topic_named_by(subject) or "")
        return named or own._replace(shared_views=self._shared_views)

    def _by_id(self, topic: str) -> RegistryRequest:
        """An id or a GUID may mean different schemas in different tenants: the owner of the record's topic decides."""
        own, owner = self.own, self._owner(topic)
        if owner is not None:
            return self._in_foreign_topic(topic, owner)
        lists_uses = urlsplit(own.request.target).path.endswith(("/versions", "/subjects", "/ids"))
        if (topic or lists_uses) and _resolved(own):
            return own
        if topic and not self._is_unique():
            return own
        return self._only_meaning()

    def _of_record(self, topic: str) -> RegistryRequest:
        """Raises RegistryError if the topic may be a share that has ended, whose owner means another schema."""
        tenant, chosen = self.tenant, self._by_id(topic)
        if tenant is None or not topic or topic in tenant.shares or self._is_unique():
            return chosen
        if not self._wanted(self.own.state):
            self._explain_unmarked_copy(topic)
        if self._has_subject_with_id(topic) or not self._is_disputed(chosen):
            return chosen
        if self.directory.lacks_topic(tenant.stored_name(topic)):
            raise RegistryError(40403, f"Schema {self._id()} not found: topic {topic[:249]} does not exist")
        return chosen

    def _of_unmarked(self, topic: str) -> RegistryRequest:
        """Warn where a copy of a shared record looks like one of the tenant's own, which must stay readable."""
        chosen = self._of_record(topic)
        is_own_topic = self.tenant is not None and topic not in self.tenant.shares
        if not (is_own_topic and self.own.text("topic")) or self._is_unique() or self._has_subject_with_id(topic):
            return chosen
        for shared in self._having_wanted():
            if (versions := _resolved(shared)) and _content(shared) != _content(chosen):
                return chosen._replace(
                    warning=f"records of {topic[:249]} with schema id {self._id()} are read with your tenant's schema, "
                    f"but the shared subject {versions[0].subject} has another one with this id. If they are copies "
                    "from its topic, their values are wrong: decode the originals and serialize them again"
                )
        return chosen

    def _explain_unmarked_copy(self, topic: str) -> None:
        """Raises RegistryError if a share has the id. It is not used: the tenant may have yet to import its own."""
        shared = (version.subject for asked in self._having_wanted() for version in _resolved(asked))
        if (subject := next(shared, None)) is not None:
            raise RegistryError(
                40403,
                f"Schema {self._id()} not found: only the shared subject {subject} has this id. If the records of "
                f"{topic[:249]} are copies from that topic, import its schema with this id into your tenant",
            )

    def _is_disputed(self, chosen: RegistryRequest) -> bool:
        """Whether any tenant means another schema by the id than this response would."""
        content, states = _content(chosen), list(self.whole.state.tenants.values())
        return content is not None and any(
            content_of(state, version) != content for state in states for version in self._wanted(state)
        )

    def _of_copy(self, topic: str, origins: list[str]) -> RegistryRequest:
        """The origin decides, unless the record was serialized again on its way, which keeps its headers too.

        For an origin with an id, the reader has ruled that out.
        """
        own, source = self.own, topic
        for origin in origins:
            if TOPIC_ID_SEPARATOR not in origin and self._has_subject_with_id(source):
                break
            source = self._callers_name(origin, topic)
        chosen = self._of_record(source)
        # A subject that is named after a record may be in use in any of the caller's topics.
        may_be_own = self._owner(topic) is None and any(not topic_named_by(mine.subject) for mine in _resolved(own))
        if may_be_own and source != topic and _content(chosen) != _content(own):
            raise self._ambiguous([topic, source], "Its record is a copy: decode the original instead")
        return chosen

    def _has_subject_with_id(self, topic: str) -> bool:
        if (shared := self._shared(topic)) is not None:
            return bool(self._wanted(shared.state))
        return any(topic_named_by(version.subject) == topic for version in self._wanted(self.own.state))

    def _callers_name(self, origin: str, topic: str) -> str:
        """The caller's name for the origin of a record of `topic`. Raises RegistryError if it has none that is safe.

        The origin's id decides. Without one, its name counts, which is one in the tenant that owns `topic`.
        """
        origin, _, topic_id = origin.partition(TOPIC_ID_SEPARATOR)
        name, local_name = self._stored(topic)
        stored = self._topic_with_id(topic_id)
        if stored == "":
            if not self._is_unique() and not self._outlasts(origin.removeprefix(name + NAME_SEPARATOR), topic):
                raise RegistryError(40403, f"Schema {self._id()} not found: its record's origin {origin} was deleted")
            return topic
        if stored is None:
            writer = self.directory.named(name) if local_name and not tenant_name_problem(name) else None
            if writer is None:
                return topic if self.tenant is not None and local_name else origin
            stored = writer.stored_topic(origin)
        if self.tenant is None:
            return stored
        owner, _, owners_name = stored.partition(NAME_SEPARATOR)
        if owner == self.tenant.name:
            return owners_name
        alias = next((alias for alias, shared in self.tenant.shares.items() if shared == stored), None)
        if alias is None and owner != name and not self._is_unique():
            reason = f"the topic that its record was copied from as {origin} is not shared with your tenant"
            raise RegistryError(40403, f"Schema {self._id()} not found: {reason}")
        return alias or topic

    def _outlasts(self, origin: str, topic: str) -> bool:
        """Whether the id means in `topic` what it meant in its deleted origin, whose owner's schemas may be gone."""
        if self._is_disputed(self._by_id(topic)):
            return False
        keeper = self._owner(topic) or self.own.state
        if any(topic_named_by(version.subject) in (origin, None) for version in self._wanted(keeper)):
            return True  # it was one of the keeper's own topics
        return any(self._wanted(state) for state in list(self.whole.state.tenants.values()) if state is not keeper)

    def _topic_with_id(self, text: str) -> str | None:
        try:
            topic_id = uuid_from_text(text)
        except ValueError:
            return None
        return self.directory.topic_with_id(topic_id)

    def _in_foreign_topic(self, topic: str, owner: RegistryState) -> RegistryRequest:
        """A request with the owner's schema, or one that does not find it."""
        own, named = self.own, self._as_shared(topic, owner)
        mine = _resolved(own)
        meant = {content_of(owner, version) for version in self._wanted(owner)}
        # A user without a tenant may have written to the topic, with a subject of its full name outside tenants.
        if self.tenant is None and any(topic_named_by(version.subject) == topic for version in mine):
            if meant - {content_of(own.state, mine[0])}:
                raise self._ambiguous([f"{topic} inside its tenant", f"{topic} outside tenants"])
            return own
        if self._wanted(named.state):
            return named
        if not meant:
            return self._only_meaning() if self._is_unique() else named
        # The owner's subject is not shared, but the caller may read the same schema elsewhere.
        others = chain([own], self._having_wanted())
        return next((other for other in others if _content(other) in meant), named)

    def _is_unique(self) -> bool:
        """Whether it is a GUID, or an id from the random ranges of tenants. Records with those can be copied between
        tenants' topics, as into a dead letter queue. Lower ids are imported, and begin at 1 in every tenant.
        """
        return "guid" in self.own.request.path or self._id() >= IDS_FROM

    def _only_meaning(self) -> RegistryRequest:
        """For a record of any topic that the caller may read. Raises RegistryError if that leaves different schemas."""
        readable = [
            (asked, versions[0]) for asked in (self.own, *self._having_wanted()) if (versions := _resolved(asked))
        ]
        if not readable:
            return self.own
        meanings = {content_of(asked.state, version): version.subject for asked, version in readable}
        for topic, content in self._named_after_records():
            meanings.setdefault(content, topic)
        if len(meanings) > 1:
            raise self._ambiguous(list(meanings.values()))
        return readable[0][0]

    def _named_after_records(self) -> Iterator[tuple[str, SchemaContent]]:
        """Other tenants' schemas with the id that are not shared, but that a readable topic's records may use."""
        for name, version in self._wanted_of_others():
            if topic_named_by(version.subject) is not None or subjects.context_of(version.subject) != self.own.context:
                continue
            if self.tenant is None:
                topics = [name + NAME_SEPARATOR + subjects.parse(version.subject).topic]
            else:
                topics = self._aliases({name})
            for topic in islice(self.own.caller.with_topics(str).allowed(AclOperation.READ, topics), 1):
                owner = self._owner(topic)
                if owner is not None and owner.version(*version.place) is version:  # not a deleted tenant's
                    yield topic, content_of(owner, version)

    def _ambiguous(self, places: list[str], hint: str = _NAME_THE_TOPIC) -> RegistryError:
        path = self.own.request.path
        return RegistryError(
            AMBIGUOUS_ID,
            f"Schema {path.get('id') or path['guid']} is ambiguous: tenants have different schemas with this id, for "
            f"{some_of(places)}. {hint}",
        )

    def _id(self) -> int:
        """The id in the path; -1 if it is not one."""
        text = self.own.request.path["id"]
        return int(text) if text.isascii() and text.isdecimal() and len(text) <= ID_DIGITS_MAX else -1

    def _wanted(self, state: RegistryState) -> list[SchemaVersion]:
        """The versions with the id or GUID in the path."""
        path = self.own.request.path
        if "guid" in path:
            return state.with_guid(parse_guid(path["guid"]))
        return [version for context in state.contexts() for version in state.with_id(self._id(), context)]

    def _wanted_of_others(self) -> list[tuple[str, SchemaVersion]]:
        """The versions with the id in the tenants whose topics the caller may have, each with its tenant's name."""
        shares = {} if self.tenant is None else self.tenant.shares
        owners = {stored.partition(NAME_SEPARATOR)[0] for stored in shares.values()}
        return [
            (key.name, version)
            for key, state in list(self.whole.state.tenants.items())
            if self.tenant is None or key.name in owners
            for version in self._wanted(state)
        ]

    def _aliases(self, owners: set[str]) -> list[str]:
        """The caller's names for the topics that these tenants share with it."""
        shares = {} if self.tenant is None else self.tenant.shares
        return sorted(alias for alias, stored in shares.items() if stored.partition(NAME_SEPARATOR)[0] in owners)

    def _having_wanted(self) -> Iterator[RegistryRequest]:
        """The other tenants' topics that may have the id. Only these cost a request to the cluster."""
        having = self._wanted_of_others()
        if self.tenant is not None:
            return self._readable(self._aliases({name for name, _ in having}))
        names = {
            name + NAME_SEPARATOR + topic for name, version in having if (topic := topic_named_by(version.subject))
        }
        return self._readable(sorted(names))

    def _shared_views(self) -> list[RegistryRequest]:
        return list(self._readable(sorted(self.tenant.shares) if self.tenant else []))

    def _readable(self, topics: list[str]) -> Iterator[RegistryRequest]:
        allowed = self.own.caller.with_topics(str).allowed(AclOperation.READ, topics)
        return (found for name in allowed if (found := self._shared(name)) is not None)

    def _stored(self, alias: str) -> tuple[str, str]:
        """The owner, and its name for the topic that the caller names `alias`."""
        stored = alias if self.tenant is None else self.tenant.shares.get(alias, "")
        name, _, topic = stored.partition(NAME_SEPARATOR)
        return name, topic

    def _owner(self, alias: str) -> RegistryState | None:
        """All schemas of that topic's tenant: none if it was deleted. None if it is not another tenant's topic."""
        name, topic = self._stored(alias)
        if not topic:
            return None
        if all(key.name != name for key in list(self.whole.state.tenants)):
            return None if self.tenant is None else _NO_SCHEMAS
        owner = self.directory.named(name)
        return _NO_SCHEMAS if owner is None else self.whole.state.of_tenant(key_of(owner))

    def _shared(self, alias: str) -> RegistryRequest | None:
        """The request with only the schemas of the other tenant's topic that the caller names `alias`."""
        owner = self._owner(alias)
        return None if owner is None or owner is _NO_SCHEMAS else self._as_shared(alias, owner)

    def _as_shared(self, alias: str, owner: RegistryState) -> RegistryRequest:
        state = shared_state(owner, self._stored(alias)[1], alias)
        view = RegistryView(state, self.whole.parser.for_state(state))
        return self.own._replace(view=view, caller=self.own.caller.with_topics(lambda _: alias), is_shared=True)


def _content(asked: RegistryRequest) -> SchemaContent | None:
    versions = _resolved(asked)
    return content_of(asked.state, versions[0]) if versions else None


def _resolved(asked: RegistryRequest) -> list[SchemaVersion]:
    """The versions that the handler would respond with; none if it would not find them or deny them."""
    try:
        return versions_in_path(asked)
    except RegistryError as error:
        if error.status not in (FORBIDDEN, NOT_FOUND):
            raise
        return []
