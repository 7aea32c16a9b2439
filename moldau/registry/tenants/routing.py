"""Chooses which tenant's schemas a request works on. The handler cannot see any other schemas.

- A tenant's user gets that tenant's schemas, or the schemas of a topic that is shared with the tenant.
- A user without a tenant gets the schemas that belong to no tenant. Such a user can also get the schemas of a tenant's
  topic, by giving the topic's full name.
- The path prefix `/tenants/NAME` selects that tenant's schemas. Only users without a tenant may use it.
- The path prefix `/topics/NAME` changes only how schema ids are looked up: it names the topic of the record.

After imports, two tenants can use the same id for different schemas. An id is therefore looked up in the tenant that
owns the record's topic. A client names the topic with the `topic` parameter, the `subject` parameter or the path
prefix. Without a topic, the request fails with HTTP 409 if the id matches several different schemas that the client may
read.

GUIDs, and ids of one million or more, are treated as unique across tenants. Such an id is also looked up in the other
topics that the caller may read. A record therefore stays readable after it is copied, for example to a dead letter
queue. For a copied record, the client can also name its origins: the topics that it was copied from.

A client may still hold a record from a topic that is no longer shared with it. To that client, the topic seems not to
exist. Falling back to the client's own tenant could return a wrong schema with the same id. So if the topic is missing
and tenants use the id for different schemas, the lookup fails with HTTP 404. A producer can skip this check by sending
`topic=NAME*`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import chain, islice
from urllib.parse import urlsplit

from moldau.core.base.errors import some_of
from moldau.core.base.ids import uuid_from_text
from moldau.core.protocol.stored import subjects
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
FORBIDDEN = 403
NOT_FOUND = 404
_NAME_THE_TOPIC = "Add /topics/TOPIC to the registry's URL, or use a login that may read only one of these topics"
_NO_SCHEMAS = RegistryState.of([])


def key_of(tenant: Tenant) -> TenantKey:
    return TenantKey(tenant.name, tenant.schemas_id or tenant.id)


def require_operator(asked: RegistryRequest) -> None:
    """Raise RegistryError if the caller belongs to a tenant."""
    if asked.caller.tenant_id:
        raise RegistryError(40301, "The paths /tenants/... are for users without a tenant; leave out that prefix")


def routed(directory: TenantDirectory, asked: RegistryRequest) -> RegistryRequest:
    """Return the request with its view narrowed to one tenant, one shared topic, or the schemas without a tenant.

    `asked` must have the view of the whole registry. Raise RegistryError if access is denied, or if the requested
    tenant or schema id cannot be resolved.
    """
    if "tenant" in asked.request.path:
        return _for_operator(directory, asked)
    if asked.caller.tenant_id:
        tenant = directory.with_id(asked.caller.tenant_id)
        own = asked._replace(view=tenant_view(asked.view, key_of(tenant)), tenant=key_of(tenant))
        # Check id lookups even if nothing is shared now, because the record may come from a topic that was shared
        # earlier.
        may_be_foreign = tenant.shares or "id" in asked.request.path
        return _Reader(directory, asked.view, own, tenant).choose() if may_be_foreign else own
    return _Reader(directory, asked.view, asked, None).choose() if asked.state.tenants else asked


def _for_operator(directory: TenantDirectory, asked: RegistryRequest) -> RegistryRequest:
    """Authorize a request below `/tenants/NAME`, and return it with a view of that tenant's schemas."""
    require_operator(asked)
    asked.caller.require_cluster(AclOperation.DESCRIBE_CONFIGS, "access to a tenant's schemas")
    name = asked.request.path["tenant"]
    tenant = None if tenant_name_problem(name) else directory.named(name)
    if tenant is None:
        raise RegistryError(404, f"Tenant {name[:100]} does not exist")
    caller = asked.caller.with_topics(lambda subject: tenant.stored_name(subjects.parse(subject).topic))
    return asked._replace(view=tenant_view(asked.view, key_of(tenant)), tenant=key_of(tenant), caller=caller)


@dataclass
class _Reader:
    """Chooses the schemas for a caller who may read the topics of other tenants.

    `whole` holds the schemas of all tenants, and `own` is the request with only the caller's own schemas. `tenant` is
    None for a caller without a tenant.
    """

    directory: TenantDirectory
    whole: RegistryView
    own: RegistryRequest
    tenant: Tenant | None

    def choose(self) -> RegistryRequest:
        """Return the request with a view of either the caller's own schemas or the schemas of a shared topic."""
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
        """Return a copy of the request that sees the right schemas for looking up a schema id of `topic`.

        An id may mean different schemas in different tenants, so it is looked up in the tenant that owns the topic.
        """
        own = self.own
        owner = self._owner(topic)
        if owner is not None:
            return self._in_foreign_topic(topic, owner)
        lists_uses = urlsplit(own.request.target).path.endswith(("/versions", "/subjects", "/ids"))
        if (topic or lists_uses) and _resolved(own):
            return own
        if topic and not self._is_unique():
            return own
        return self._only_meaning()

    def _of_record(self, topic: str) -> RegistryRequest:
        """Return a copy of the request that sees the right schemas for decoding a record from `topic`.

        Raise RegistryError if the topic does not exist and tenants use the id for different schemas. The record may
        then come from a topic that is no longer shared.
        """
        tenant = self.tenant
        chosen = self._by_id(topic)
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
        """Choose the schemas for a record that is not marked as a copy from another topic.

        The record could still be a copy. So if a shared topic uses the same id for a different schema, add a warning.
        Raising an error instead would also keep the tenant from reading its own records with that id.
        """
        chosen = self._of_record(topic)
        is_own_topic = self.tenant is not None and topic not in self.tenant.shares
        if not (is_own_topic and self.own.text("topic")) or self._is_unique() or self._has_subject_with_id(topic):
            return chosen
        for shared in self._having_wanted():
            if (versions := _resolved(shared)) and _content(shared) != _content(chosen):
                return chosen._replace(
                    warning=f"records of {topic[:249]} with schema id {self._id()} are read with your tenant's schema, "
                    f"but the shared subject {versions[0].subject} has a different schema with this id. Records "
                    "copied from the shared topic get wrong values: decode the originals and serialize them again"
                )
        return chosen

    def _explain_unmarked_copy(self, topic: str) -> None:
        """Raise a RegistryError with advice if a shared topic has the requested schema id.

        Call this only if the caller's tenant lacks the id. The shared schema is not used, because the tenant may later
        import a different schema with this id.
        """
        shared = (version.subject for asked in self._having_wanted() for version in _resolved(asked))
        if (subject := next(shared, None)) is not None:
            raise RegistryError(
                40403,
                f"Schema {self._id()} not found: only the shared subject {subject} has this id. If the records of "
                f"{topic[:249]} were copied from the shared topic, import its schema with this id into your tenant",
            )

    def _is_disputed(self, chosen: RegistryRequest) -> bool:
        """Return whether any tenant uses the requested id for a different schema than the one in `chosen`."""
        content = _content(chosen)
        states = list(self.whole.state.tenants.values())
        return content is not None and any(
            content_of(state, version) != content for state in states for version in self._wanted(state)
        )

    def _of_copy(self, topic: str, origins: list[str]) -> RegistryRequest:
        """Choose the schemas for a record that was copied into `topic` from other topics.

        `origins` lists these topics, from the record's headers. Normally the schema id is looked up for the topic in
        which the record was first written. But a program that copied the record may have serialized it again, with a
        new schema id. So follow the copies back from `topic`, and stop at the first topic whose subject has the schema
        id.

        Do not stop there if the next origin includes a topic id. The client adds the topic id only after verifying that
        the record was copied unchanged.
        """
        own = self.own
        source = topic
        for origin in origins:
            if TOPIC_ID_SEPARATOR not in origin and self._has_subject_with_id(source):
                break
            source = self._callers_name(origin, topic)
        chosen = self._of_record(source)
        # The copy may have been serialized again with one of the caller's own schemas. That is possible if the id
        # belongs to a subject named after a record type, because such a subject can apply to any of the caller's
        # topics.
        may_be_own = self._owner(topic) is None and any(not topic_named_by(mine.subject) for mine in _resolved(own))
        if may_be_own and source != topic and _content(chosen) != _content(own):
            raise self._ambiguous([topic, source], "The record is a copy: decode the original instead")
        return chosen

    def _has_subject_with_id(self, topic: str) -> bool:
        """Return whether a subject of `topic` has the requested schema id."""
        if (shared := self._shared(topic)) is not None:
            return bool(self._wanted(shared.state))
        return any(topic_named_by(version.subject) == topic for version in self._wanted(self.own.state))

    def _callers_name(self, origin: str, topic: str) -> str:
        """Return the caller's name for `origin`, the topic from which a record was copied into `topic`.

        If the caller has no name for `origin`, fall back to `topic`. Raise RegistryError if this fallback could select
        a wrong schema.

        `origin` is looked up by its topic id if possible. Otherwise its name is looked up in the tenant that owns
        `topic`.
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
            reason = f"the record was copied from {origin}, and that topic is not shared with your tenant"
            raise RegistryError(40403, f"Schema {self._id()} not found: {reason}")
        return alias or topic

    def _outlasts(self, origin: str, topic: str) -> bool:
        """Return whether a record that was copied from the deleted topic `origin` can use the schemas of `topic`.

        Two conditions must hold. No tenant may use the schema id for a different schema. And there must be evidence
        that the original schema still exists, because the tenant of `origin` may have been deleted with all its
        schemas.
        """
        if self._is_disputed(self._by_id(topic)):
            return False
        keeper = self._owner(topic) or self.own.state
        if any(topic_named_by(version.subject) in (origin, None) for version in self._wanted(keeper)):
            return True  # the origin belonged to the same tenant as `topic`
        return any(self._wanted(state) for state in list(self.whole.state.tenants.values()) if state is not keeper)

    def _topic_with_id(self, text: str) -> str | None:
        try:
            topic_id = uuid_from_text(text)
        except ValueError:
            return None
        return self.directory.topic_with_id(topic_id)

    def _in_foreign_topic(self, topic: str, owner: RegistryState) -> RegistryRequest:
        """Choose the schemas for a record in another tenant's topic.

        `owner` holds that tenant's schemas. If the caller may not read the right schema, the id will not be found.
        """
        own = self.own
        named = self._as_shared(topic, owner)
        mine = _resolved(own)
        meant = {content_of(owner, version) for version in self._wanted(owner)}
        # A user without a tenant may have written the record. Its schema is then stored outside all tenants, under the
        # topic's full name.
        if self.tenant is None and any(topic_named_by(version.subject) == topic for version in mine):
            if meant - {content_of(own.state, mine[0])}:
                raise self._ambiguous([f"{topic} inside its tenant", f"{topic} outside tenants"])
            return own
        if self._wanted(named.state):
            return named
        if not meant:
            return self._only_meaning() if self._is_unique() else named
        # The owner's subject is not shared, so look for an identical schema that the caller is allowed to read.
        others = chain([own], self._having_wanted())
        return next((other for other in others if _content(other) in meant), named)

    def _is_unique(self) -> bool:
        """Return whether the requested id or GUID is unique across tenants.

        GUIDs are unique. Generated ids are too, because each tenant takes them from its own random range. Ids below
        `IDS_FROM` come from imports, and may begin at 1 in every tenant.
        """
        return "guid" in self.own.request.path or self._id() >= IDS_FROM

    def _only_meaning(self) -> RegistryRequest:
        """Choose the schemas for an id by searching all topics that the caller may read.

        Raise RegistryError if the id means different schemas in these topics.
        """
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
        """Yield (topic, schema) for each use of the requested id in other tenants' record-name subjects.

        Such a subject is named after a record type instead of a topic, so it is never shared. But its schema can still
        occur in the records of a topic that the caller may read.
        """
        for name, version in self._wanted_of_others():
            if topic_named_by(version.subject) is not None or subjects.context_of(version.subject) != self.own.context:
                continue
            if self.tenant is None:
                topics = [name + NAME_SEPARATOR + subjects.parse(version.subject).topic]
            else:
                topics = self._aliases({name})
            for topic in islice(self.own.caller.with_topics(str).allowed(AclOperation.READ, topics), 1):
                owner = self._owner(topic)
                if owner is not None and owner.version(*version.place) is version:  # skip deleted tenants
                    yield topic, content_of(owner, version)

    def _ambiguous(self, places: list[str], hint: str = _NAME_THE_TOPIC) -> RegistryError:
        """Build the error for a schema id that means different schemas in the given places."""
        path = self.own.request.path
        return RegistryError(
            AMBIGUOUS_ID,
            f"Schema {path.get('id') or path['guid']} is ambiguous: tenants have different schemas with this id, for "
            f"{some_of(places)}. {hint}",
        )

    def _id(self) -> int:
        """Return the schema id in the path, or -1 if it is not a valid number."""
        text = self.own.request.path["id"]
        return int(text) if text.isascii() and text.isdecimal() and len(text) <= ID_DIGITS_MAX else -1

    def _wanted(self, state: RegistryState) -> list[SchemaVersion]:
        """Return the versions in `state` that have the id or GUID in the path."""
        path = self.own.request.path
        if "guid" in path:
            return state.with_guid(parse_guid(path["guid"]))
        return [version for context in state.contexts() for version in state.with_id(self._id(), context)]

    def _wanted_of_others(self) -> list[tuple[str, SchemaVersion]]:
        """Return (tenant name, version) for each use of the requested id in tenants that share topics with the caller.

        For a caller without a tenant, all tenants are searched.
        """
        shares = {} if self.tenant is None else self.tenant.shares
        owners = {stored.partition(NAME_SEPARATOR)[0] for stored in shares.values()}
        return [
            (key.name, version)
            for key, state in list(self.whole.state.tenants.items())
            if self.tenant is None or key.name in owners
            for version in self._wanted(state)
        ]

    def _aliases(self, owners: set[str]) -> list[str]:
        """Return the caller's names for the topics that these tenants share with it."""
        shares = {} if self.tenant is None else self.tenant.shares
        return sorted(alias for alias, stored in shares.items() if stored.partition(NAME_SEPARATOR)[0] in owners)

    def _having_wanted(self) -> Iterator[RegistryRequest]:
        """Find other tenants' topics that may use the requested schema id. The caller must be allowed to read them.

        Return a copy of the request for each topic, with a view of that topic's schemas. The topics are filtered by the
        id first, because checking the permission for a topic needs a request to the cluster.
        """
        having = self._wanted_of_others()
        if self.tenant is not None:
            return self._readable(self._aliases({name for name, _ in having}))
        names = {
            name + NAME_SEPARATOR + topic for name, version in having if (topic := topic_named_by(version.subject))
        }
        return self._readable(sorted(names))

    def _shared_views(self) -> list[RegistryRequest]:
        """Return a copy of the request for each readable shared topic, with a view of that topic's schemas."""
        return list(self._readable(sorted(self.tenant.shares) if self.tenant else []))

    def _readable(self, topics: list[str]) -> Iterator[RegistryRequest]:
        """Return a copy of the request for each readable topic in `topics`, with a view of that topic's schemas."""
        allowed = self.own.caller.with_topics(str).allowed(AclOperation.READ, topics)
        return (shared for name in allowed if (shared := self._shared(name)) is not None)

    def _stored(self, alias: str) -> tuple[str, str]:
        """Return the owning tenant and the original name of the topic that the caller knows as `alias`."""
        stored = alias if self.tenant is None else self.tenant.shares.get(alias, "")
        name, _, topic = stored.partition(NAME_SEPARATOR)
        return name, topic

    def _owner(self, alias: str) -> RegistryState | None:
        """Return the schemas of a shared topic's owner. Return None if `alias` is not another tenant's topic.

        If the owner was deleted, the result holds no schemas.
        """
        name, topic = self._stored(alias)
        if not topic:
            return None
        if all(key.name != name for key in list(self.whole.state.tenants)):
            return None if self.tenant is None else _NO_SCHEMAS
        owner = self.directory.named(name)
        return _NO_SCHEMAS if owner is None else self.whole.state.of_tenant(key_of(owner))

    def _shared(self, alias: str) -> RegistryRequest | None:
        """Return the request with only the schemas of the shared topic `alias`.

        Return None if the topic does not belong to another tenant, or if that tenant has no schemas.
        """
        owner = self._owner(alias)
        return None if owner is None or owner is _NO_SCHEMAS else self._as_shared(alias, owner)

    def _as_shared(self, alias: str, owner: RegistryState) -> RegistryRequest:
        """Return the request with a read-only view of the owner's schemas for the topic `alias`."""
        state = shared_state(owner, self._stored(alias)[1], alias)
        view = RegistryView(state, self.whole.parser.for_state(state))
        return self.own._replace(view=view, caller=self.own.caller.with_topics(lambda _: alias), is_shared=True)


def _content(asked: RegistryRequest) -> SchemaContent | None:
    """Return the content of the schema that this request would get, or None."""
    versions = _resolved(asked)
    return content_of(asked.state, versions[0]) if versions else None


def _resolved(asked: RegistryRequest) -> list[SchemaVersion]:
    """Return the versions that this request would get, or [] if they are missing or not readable."""
    try:
        return versions_in_path(asked)
    except RegistryError as error:
        if error.status not in (FORBIDDEN, NOT_FOUND):
            raise
        return []
