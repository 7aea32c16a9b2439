"""Defines the named sets of defaults, from which a project chooses one.

A new default that could change a working job is a row of `NEW_DEFAULTS`. Each row gives an ordinary setting another
value. A part calls `supplied_settings` where it reads its settings. No other code asks which set is chosen, so
any row can be overridden by its setting alone.

A released set never changes. Its successor has all of its rows, and adds others.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import NamedTuple

from moldau.core.base.errors import ConfigError

SETTING = "defaults"
VARIABLE = "MOLDAU_DEFAULTS"
SETS = ("0.6", "0.7")  # oldest first; the oldest has no rows, and applies if no set is chosen
NEWEST = SETS[-1]
SETTING_DOC = f"The set of defaults: {' or '.join(SETS)}. By default, that of the platform file or of {VARIABLE}."
EVENT_TIME = "event time"  # In `NewDefault.needs`, this stands for a step of a stream program that depends on time.
STATE = "state"  # In `NewDefault.needs`, this stands for a stateful step of a stream program.


class Part(StrEnum):
    """A kind of component that has settings. A connector is named by its class."""

    BROKER = "broker"
    SQL_PORT = "SQL port"
    CONSOLE = "console"
    PROGRAM = "stream program"
    EVENT_STORE = "event store"
    SUBSCRIPTION = "subscription"
    CONNECTOR = "Connector"
    LOG_PARSER = "ParserSettings"
    FILE_SOURCE = "FileSource"
    JOURNAL_SOURCE = "JournaldSource"
    LISTENER = "ListenerSource"
    CAPTURE = "CaptureSource"
    POSTGRES_CAPTURE = "PostgresSource"
    SQL_SOURCE = "SqlSource"
    SINK = "SinkConnector"
    SQL_SINK = "BaseSqlSink"
    S3_SINK = "S3Sink"
    ICEBERG_SINK = "IcebergSink"


class NewDefault(NamedTuple):
    """A setting to which the set `since` gives the value `new` instead of `old`.

    `existing` tells the user what adopting the row means for data and clients that are already there. The row does not
    apply if one of the settings in `yields_to` is given. If `needs` lists settings or options, the row has no effect
    on a part that has none of them.
    """

    since: str
    part: Part
    key: str
    old: str
    new: str
    why: str
    existing: str
    needs: tuple[str, ...] = ()
    yields_to: tuple[str, ...] = ()


NEW_DEFAULTS = (
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="default.replication.factor",
        old="1",
        new="-1",
        why="A new topic gets a replica on each machine of the cluster, up to three, so that it survives a lost disk.",
        existing="Existing topics keep their replicas. `moldau reassign plan --replication-factor 3` adds more.",
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.new.topic.min.insync.replicas",
        old="1",
        new="2",
        why="A new topic with three replicas acknowledges a record only when two of them have it.",
        existing="Existing topics stay. To change one, run `moldau topic alter TOPIC --set min.insync.replicas=2`.",
        yields_to=("min.insync.replicas",),
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.cut.off.disconnect.clients",
        old="false",
        new="true",
        why="A broker that is cut off from its cluster sends its clients to the new leaders, instead of stalling them.",
        existing="A broker that reaches neither a controller nor another broker no longer serves reads.",
        needs=("controller.quorum.voters", "controller.quorum.bootstrap.servers"),
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.health.require.spare.replicas",
        old="false",
        new="true",
        why="`moldau cluster health` calls a cluster healthy only if any one node can be stopped.",
        existing="The command exits with 6 until the topics that it names have a spare replica.",
        needs=("controller.quorum.voters", "controller.quorum.bootstrap.servers"),
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.transaction.offsets.by.topic.id",
        old="false",
        new="true",
        why="A transaction of a Kafka 4.4 client cannot commit a deleted topic's offsets for its successor.",
        existing="Restart such a producer after its input topic was recreated. A hand-built TxnOffsetCommit request "
        "needs topic ids.",
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.oauthbearer.tenant.claim.required",
        old="false",
        new="true",
        why="A token that lacks the tenant claim is rejected, instead of logging in outside of all tenants.",
        existing="Operators whose tokens have no tenant need a password, a certificate or a listener of their own.",
        needs=("moldau.oauthbearer.tenant.claim.name",),
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.oauthbearer.password.users.allowed",
        old="true",
        new="false",
        why="An account at the identity provider cannot take the rights of a local user with the same name.",
        existing="ACLs stay valid. A user who has both logins can use only the password, until you delete it.",
        needs=("sasl.oauthbearer.jwks.endpoint.url", "sasl.server.callback.handler.class"),
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.sasl.sessions.end.with.credential",
        old="false",
        new="true",
        why="Changing a leaked password ends the sessions that logged in with it.",
        existing="A client stops as soon as its password is changed. To rotate a password, switch to a second user.",
        needs=("sasl.enabled.mechanisms",),
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.audit.authorization.origins",
        old="false",
        new="true",
        why="The report of who read a topic includes the readers of the views and other topics that derive from it.",
        existing="`moldau audit access` prints more rows. A script gets only the topic's own rows with `--no-copies`.",
        needs=("moldau.audit.authorization",),
    ),
    NewDefault(
        since="0.7",
        part=Part.BROKER,
        key="moldau.mirror.protect.local.tenants",
        old="false",
        new="true",
        why="A new mirror does not copy grants on the whole cluster if they would reach this cluster's own tenants.",
        existing="Existing mirrors copy what they did. A new mirror's status lists the grants that it leaves out.",
        needs=("authorizer.class.name",),
    ),
    NewDefault(
        since="0.7",
        part=Part.SQL_PORT,
        key="dialect",
        old="duckdb",
        new="postgres",
        why="A query returns PostgreSQL's result or an error. In DuckDB's dialect, `7 / 2` is 3.5 instead of 3.",
        existing="Check saved queries. A session gets DuckDB's dialect with `SET moldau.dialect = 'duckdb'`.",
    ),
    *(
        NewDefault(
            since="0.7",
            part=part,
            key="follow-origins",
            old="false",
            new="true",
            why="A mask also hides what views, programs, shares, keys and dead letters have of the masked column.",
            existing="Dashboards get a derived column as masked text. A rule's `release` shows it again.",
            needs=("masking",),
        )
        for part in (Part.SQL_PORT, Part.CONSOLE)
    ),
    NewDefault(
        since="0.7",
        part=Part.CONSOLE,
        key="oidc-max-logout-url",
        old="0",
        new="2000",
        why="A user in many groups can log out at Microsoft Entra, which rejects a URL with a long ID token.",
        existing="Other providers may ask such a user to confirm the logout, or may require the token.",
        needs=("oidc-issuer",),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.dead.letters.timestamp",
        old="record",
        new="failure",
        why="A dead letter is kept for its topic's whole retention time, even if the failed record is old.",
        existing="Stored dead letters keep their timestamps. New ones have the record's timestamp in a header.",
        needs=("dead_letters",),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.late.records",
        old="drop",
        new="revise",
        why="A record that comes after its result revises that result, so the order of arrival does not matter.",
        existing="State stays, and final results stay final. Readers of the outputs get more revisions.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.grace.ms",
        old="0",
        new="5000",
        why="A step without `grace` waits five seconds for its first result, so that few results need a revision.",
        existing="State stays. A step with its own `grace` keeps it.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.revise.bytes",
        old="67108864",
        new="268435456",
        why="Each partition of a step has room for a day of results that can be revised.",
        existing="The state directory and the changelogs can grow by this much for each partition of such a step.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.await.quiet.partitions",
        old="true",
        new="false",
        why="A partition that was read to its end delays no result. Only timers still wait for `idle`.",
        existing="State stays. A processor that needs its records sorted by time must have a `grace`.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.late.records.keep",
        old="false",
        new="true",
        why="A record that a step drops because of its time is kept in the topic `APP-late-records`.",
        existing="The program creates that topic, so it needs the rights that it has for its other internal topics.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.output.ahead.ms",
        old=str(1 << 60),
        new="3600000",
        why="A record from a fast clock does not stop the program. Brokers reject timestamps over an hour ahead.",
        existing="Nothing changes, unless an output topic has a higher `message.timestamp.after.max.ms`.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.rebuild.windows",
        old="keep",
        new="revise",
        why="After an edit, a rebuild also corrects the windows that were already written, so nothing counts twice.",
        existing="Nothing changes until a rebuild. Readers then get retractions and revisions. If the input has "
        "expired, an edit that needs a rebuild also needs a new output topic.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.window.keys",
        old="false",
        new="true",
        why="Each window has its own key, so a table, `latest()` or a compacted topic keeps all windows of a group. "
        "A lookup that could reorder the corrections of a key is rejected. An inner lookup in a global table retracts "
        "a result whose revision finds no row. A filter after a lookup retracts each result whose revision it drops.",
        existing="An output that the program has written keeps its keys. Only a new output topic gets the new ones. "
        "A function before such a global lookup gets a changelog of its results.",
        needs=(EVENT_TIME,),
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.await.old.version",
        old="false",
        new="true",
        why="A deployment that adds a step can be abandoned without losing the records that the step has taken.",
        existing="Such a version gets no partitions until all processes of the old version have stopped.",
        needs=(STATE,),
        yields_to=("moldau.standby",),
    ),
    NewDefault(
        since="0.7",
        part=Part.EVENT_STORE,
        key="scope_correlation_ids",
        old="False",
        new="True",
        why="Commands that have the same id in different streams or stores do not share a correlation id.",
        existing="Stored events keep their correlation ids. A new write with an id stores TOPIC/STREAM/ID in its "
        "metadata, so a search for the plain id no longer finds it.",
    ),
    NewDefault(
        since="0.7",
        part=Part.SUBSCRIPTION,
        key="scope_ids",
        old="False",
        new="True",
        why="A write with `id=recorded.event_id` is not dropped because another subscription has used the same id.",
        existing="Stored ids still prevent repeats. Stop all processes of a subscription before the change. A "
        "subscription that gets a new name repeats its writes.",
    ),
    NewDefault(
        since="0.7",
        part=Part.SUBSCRIPTION,
        key="keep_checkpoints",
        old="0",
        new="10000",
        why="Old checkpoints are removed, so a busy subscription or process manager does not fill the disk.",
        existing="Stored checkpoints stay. Version 0.6 does not see the newest ones, and would repeat events.",
    ),
    NewDefault(
        since="0.7",
        part=Part.SUBSCRIPTION,
        key="await_unknown_types",
        old="False",
        new="True",
        why="A process manager's timeout does not fire past an event of an unknown type, which may be a renamed one.",
        existing="If the manager has ever skipped such an event, its timeouts wait until you list the type in the "
        "store's `events` or `upcast`, or in the manager's `ignore_types`.",
    ),
    NewDefault(
        since="0.7",
        part=Part.SUBSCRIPTION,
        key="require-unique-name",
        old="false",
        new="true",
        why="`moldau up` rejects two different subscriptions with one name and store, which would split the events.",
        existing="Several sections may still run the same object. A subscription that gets a new name starts again.",
    ),
    NewDefault(
        since="0.7",
        part=Part.SUBSCRIPTION,
        key="target-address",
        old="command",
        new="own",
        why="A target whose code names another cluster gets its commands there, instead of in a topic of this cluster.",
        existing="Commands that went to this cluster stay there. Remove an outdated address from the target's code.",
        needs=("target",),
    ),
    NewDefault(
        since="0.7",
        part=Part.CONNECTOR,
        key="moldau.masks.strict",
        old="false",
        new="true",
        why="A mask also hides a nested field or a captured table's key, or else the connector stops and says why.",
        existing="Stored records stay in clear. If a key column is hashed, its rows get new keys and the table is read "
        "again. A compacted topic keeps the old keys until you delete those records, and so does a sink that does not "
        "delete the rows that a snapshot lacks. A capture with a starred, truncated or excluded key column stops.",
        needs=("transforms", "database.hostname"),
    ),
    NewDefault(
        since="0.7",
        part=Part.LOG_PARSER,
        key="parser.syslog.json",
        old="false",
        new="true",
        why="A log source parses the JSON or logfmt that a service logs through syslog, with its level and fields.",
        existing="Stored records stay. In new ones, `message` is no longer the whole text: remove a `Parse` "
        "transform for it, and check that your masks cover the new fields. In the syslog listener, a leading `NAME: ` "
        "in a message without a header moves to `app`.",
        needs=("parser",),
    ),
    NewDefault(
        since="0.7",
        part=Part.LOG_PARSER,
        key="parser.status.errors",
        old="false",
        new="true",
        why="A log line with a status from 500 to 599 and no level is an error, even if it names no request.",
        existing="Stored records stay. If `status` means something else in your logs, set it to false.",
        needs=("parser",),
    ),
    NewDefault(
        since="0.7",
        part=Part.LOG_PARSER,
        key="parser.text.levels",
        old="false",
        new="true",
        why="A line such as `ERROR save failed` is an error, even if its syslog or journal priority is `info`.",
        existing="Stored records stay. Filters and alerts on `severity` match more of the new ones.",
    ),
    NewDefault(
        since="0.7",
        part=Part.LOG_PARSER,
        key="parser.text.times",
        old="false",
        new="true",
        why="Lines of Ruby's Logger, of Flask's and Django's servers, and logfmt with `asctime` keep their own time.",
        existing="Stored records stay. In new ones from Ruby, `message` no longer has the time and the level.",
        needs=("parser",),
    ),
    *(
        NewDefault(
            since="0.7",
            part=part,
            key="multiline.auto",
            old="false",
            new="true",
            why="With `parser=auto`, an error and its stack trace are one record.",
            existing="Stored records stay. The newest line of a log appears about 0.2 seconds later.",
            needs=("parser",),
            yields_to=("multiline.rules", "multiline.start"),
        )
        for part in (Part.FILE_SOURCE, Part.JOURNAL_SOURCE, Part.LISTENER)
    ),
    NewDefault(
        since="0.7",
        part=Part.FILE_SOURCE,
        key="container.auto",
        old="false",
        new="true",
        why="With `parser=auto`, a container's log gives the program's own message, level and fields.",
        existing="Stored records stay. New ones no longer have Docker's field `log`: check that your masks cover "
        "`message` and the new fields.",
        needs=("parser",),
        yields_to=("container.format",),
    ),
    NewDefault(
        since="0.7",
        part=Part.FILE_SOURCE,
        key="multiline.split.crashes",
        old="false",
        new="true",
        why="A Python crash is a record of its own, instead of a part of an unrelated line before it.",
        existing="Stored records stay. A traceback that is logged at the level `info` also becomes its own record. "
        "A crash in a backlog gets the time of the line before it.",
        needs=("multiline.rules", "parser"),
    ),
    NewDefault(
        since="0.7",
        part=Part.FILE_SOURCE,
        key="files.modified.time",
        old="false",
        new="true",
        why="A line without a time gets its file's modification time, so that an old file fires no alert.",
        existing="Stored records stay. New ones still have `timestamp_missing`, and lines that are read live keep "
        "their time.",
        needs=("parser", "container.format"),
    ),
    NewDefault(
        since="0.7",
        part=Part.FILE_SOURCE,
        key="files.missing.degrade",
        old="false",
        new="true",
        why="A connector is degraded while one of its paths is missing, or a deleted log is still written.",
        existing="Records stay the same. End the name of an optional file or folder with `*`.",
    ),
    NewDefault(
        since="0.7",
        part=Part.SQL_SOURCE,
        key="timestamp.delay.interval.ms",
        old="0",
        new="5000",
        why="A row is not missed if the application took its time just before the write, as Django and Rails do.",
        existing="Offsets stay. Rows arrive five seconds later, so `--once` leaves the newest ones to the next run.",
        needs=("timestamp.column.name", "timestamp.columns.mapping"),
    ),
    NewDefault(
        since="0.7",
        part=Part.SINK,
        key="moldau.revisions",
        old="ignore",
        new="apply",
        why="A sink that upserts applies a program's revisions. The others mark them, so that none is counted twice.",
        existing="Stored rows stay. A sink that appends adds `_revision` and `_retracted` to corrected results only.",
    ),
    NewDefault(
        since="0.7",
        part=Part.CAPTURE,
        key="moldau.empty.topics.enabled",
        old="false",
        new="true",
        why="An empty table gets its topic at once, so that queries and views need not wait for its first row.",
        existing="The new topics count towards a tenant's partitions, and a sink's `topics.regex` can match them.",
    ),
    NewDefault(
        since="0.7",
        part=Part.CAPTURE,
        key="moldau.gaps.degrade",
        old="false",
        new="true",
        why="A connector is degraded while an included table is not captured or lacks a row, or a published table "
        "rejects writes. A NULL in a key no longer stops all tables.",
        existing="Records stay the same. `moldau status` already names such tables: repair or exclude them.",
    ),
    NewDefault(
        since="0.7",
        part=Part.CAPTURE,
        key="moldau.record.max.bytes",
        old="0",
        new="33554432",
        why="A row of up to 32 MB is captured. A larger row is left out and reported, instead of stopping all tables.",
        existing="A topic without a `max.message.bytes` of its own gets a higher limit with its first large row.",
        yields_to=("producer.override.max.request.size",),
    ),
    NewDefault(
        since="0.7",
        part=Part.POSTGRES_CAPTURE,
        key="moldau.own.setup",
        old="false",
        new="true",
        why="A new connector gets its own slot and publication, and captures a partitioned table under its name. A "
        "unique index with a nullable column is not a key.",
        existing="A connector that has offsets keeps its slot, publication, topics and keys. If you reset its offsets, "
        "it starts as a new connector: drop its old slot, or set `moldau.own.setup=false` first.",
    ),
    NewDefault(
        since="0.7",
        part=Part.CAPTURE,
        key="moldau.topics.keep.rows",
        old="false",
        new="true",
        why="A table's new topic has unlimited retention, so a view or a replica that is added later has all rows. "
        "The changes of a table without a key stay in order.",
        existing="Existing topics keep their retention. New topics grow until you limit or compact them. "
        "New records without a key go to partition 0, also in an existing topic.",
    ),
    NewDefault(
        since="0.7",
        part=Part.PROGRAM,
        key="moldau.incomplete.tables",
        old="report",
        new="stop",
        why="A view stops if retention has removed rows of its captured table, or if a captured table without a key "
        "gets an update, a delete or a truncate.",
        existing="`moldau connector snapshot` repairs missing rows. If a SQL table without a key is meant to have a "
        "row for each update, give it the option `append_only = true`.",
        needs=(STATE, "changes"),
    ),
    NewDefault(
        since="0.7",
        part=Part.SINK,
        key="moldau.incomplete.tables",
        old="report",
        new="stop",
        why="A replica stops if retention has removed rows of its captured table.",
        existing="One that has read all records continues. `moldau connector snapshot` repairs one that stops.",
        needs=("connection.url",),
    ),
    NewDefault(
        since="0.7",
        part=Part.SINK,
        key="moldau.declarations",
        old="ignore",
        new="apply",
        why="A new SQL sink or search index copies captured tables and views by default. A history has truncates.",
        existing="An existing SQL sink keeps its modes, and an index with documents keeps their form. Files, S3's "
        "JSON and Avro, HTTP targets and appending indices get truncate events. "
        "Stored change events omit an unchanged large value instead of having its placeholder.",
    ),
    NewDefault(
        since="0.7",
        part=Part.SQL_SINK,
        key="moldau.copies.strict",
        old="false",
        new="true",
        why="A SQL sink that has skipped a change, merged keys or lost its target is degraded until it is repaired.",
        existing="Stored rows stay, and earlier differences are not found. An idle sink queries its target regularly. "
        "A log value that its column would change also goes to `moldau_unfit`. A new log field gets a column of its "
        "type, instead of text.",
    ),
    NewDefault(
        since="0.7",
        part=Part.S3_SINK,
        key="timestamp.extractor",
        old="Wallclock",
        new="Record",
        why="A record is stored under its own day and hour, even if the sink is behind or reads a backlog.",
        existing="Stored files stay, and the sink continues at its offsets. A record must have a timestamp.",
        needs=("partitioner.class", "rotate.interval.ms"),
    ),
    NewDefault(
        since="0.7",
        part=Part.S3_SINK,
        key="moldau.stable.columns",
        old="false",
        new="true",
        why="A column has one type in all Parquet files, and a captured table gets its types, deletes and truncates.",
        existing="A topic that has files keeps its types. The placeholder of a large value becomes null, and is listed "
        "in `moldau_unchanged`.",
        needs=("format.class",),
    ),
    NewDefault(
        since="0.7",
        part=Part.ICEBERG_SINK,
        key="moldau.stable.columns",
        old="false",
        new="true",
        why="A missing table is created, a new column keeps later fractions, and a captured table gets its types, "
        "renames and truncates.",
        existing="Existing columns keep their types. The placeholder of a large value becomes null, and is listed in "
        "`moldau_unchanged`. If the table cannot store that, the placeholder stays, and the sink is degraded.",
    ),
    NewDefault(
        since="0.7",
        part=Part.ICEBERG_SINK,
        key="moldau.catalog.security",
        old="false",
        new="true",
        why="The settings `iceberg.catalog.ssl.*` and `iceberg.catalog.auth.*` apply instead of being ignored.",
        existing="A sink with such settings connects with them, and does not start if they are not valid.",
    ),
)


def set_problem(name: str) -> str | None:
    """Return why `name` is not a set of defaults, or None if it is one. Empty text chooses no set, and is valid."""
    if name == "" or name in SETS:
        return None
    return f"there is no such set of defaults; this version has {' and '.join(SETS)}"


def chosen_set(*names: str | None, environment: Mapping[str, str] = os.environ) -> str:
    """Return the first set among `names`, or else the variable's. Return "" if no set is chosen.

    List a part's own choice before those that it inherits. Raise ConfigError if the chosen set is unknown.
    """
    choices = [(SETTING, name) for name in names] + [(VARIABLE, environment.get(VARIABLE))]
    for source, choice in choices:
        if name := str(choice or "").strip():
            if problem := set_problem(name):
                raise ConfigError(f"{source}={name}: {problem}")
            return name
    return ""


def rows_of(name: str, part: str, given: Collection[str] = ()) -> list[NewDefault]:
    """Return the rows of the set `name` for a part, without those that its explicit settings, `given`, override."""
    included = SETS[: SETS.index(name) + 1] if name else ()
    return [
        row
        for row in NEW_DEFAULTS
        if row.since in included and row.part == part and not any(key in given for key in (row.key, *row.yields_to))
    ]


def supplied_settings(name: str, part: str, given: Collection[str] = ()) -> dict[str, str]:
    """Return the settings that the set `name` adds to a part's explicit settings, whose keys are `given`."""
    return {row.key: row.new for row in rows_of(name, part, given)}


def choice_of(key: str) -> str:
    """Return the line of a platform file that chooses the first set with a new default for the setting `key`."""
    return f'{SETTING} = "{_row(key).since}"'


def new_default_advice(key: str) -> str:
    """Return the sentence with which a warning names the set that changes a setting's old default."""
    return f"The set {choice_of(key)} avoids this, with {key}={_row(key).new}"


def new_default_note(key: str) -> str:
    """Return the words with which the reference names a setting's new default, or "" if no set changes it."""
    return next((f"in set {row.since} `{row.new}`" for row in NEW_DEFAULTS if row.key == key), "")


def _row(key: str) -> NewDefault:
    return next(row for row in NEW_DEFAULTS if row.key == key)
